//! The recipe in the manual of 0.1.2. Servers have copied it, so it must keep working. Never change it.
#![expect(deprecated, reason = "the released recipe calls `set_roster`")]

use std::error::Error;
use std::time::Duration;

use replink_tokio::transport::config::{Address, NodeConfig};
use replink_tokio::turmoil::join;
use replink_tokio::{
    ClusterOptions, CommittedRoster, Config, HistoryId, Join, JoinRequest, Joined, Member, Raw, Received,
    ReplicaId, Role, Standing,
};
use serde::{Deserialize, Serialize};

use super::log::Log;
use super::simulation::{SimulatedCluster as Cluster, SimulatedListener as TcpListener};

/// How a replica became a member. It is stored with the log, so that neither is lost without the other.
#[derive(Serialize, Deserialize)]
pub(crate) enum Identity {
    Founder { member: Member, roster: CommittedRoster },
    Joiner(Joined),
}

/// Begins a new history whose only member is this replica, on an empty log or on one from a backup.
///
/// This is a command of its own, which an operator runs once. Never call it because the disk is empty.
pub(crate) fn found(log: &Log, id: ReplicaId, address: Address) -> Result<(), Box<dyn Error>> {
    let version = log.last_index() + 1;
    let member = Member::new(id, address, Role::Voter, version);
    let roster = CommittedRoster::new(version, [member.clone()]).with_history(HistoryId::random()?);
    let identity = Identity::Founder { member, roster: roster.clone() };
    log.commit_with_identity(roster, serde_json::to_vec(&identity)?);
    Ok(())
}

/// Runs the replica at `address` until it is removed or its cluster stops.
///
/// With an empty disk, it joins through `contact`, which is the address of any member.
pub(crate) async fn run(
    log: &Log,
    mut config: Config,
    address: Address,
    contact: Option<Address>,
) -> Result<(), Box<dyn Error>> {
    let identity = if let Some(stored) = log.identity() {
        serde_json::from_slice(&stored)?
    } else {
        let contact = contact.ok_or("the disk is empty; join through a member, or found a new cluster")?;
        // A replica that cannot listen must fail before the log has an entry for it.
        drop(TcpListener::bind(config.listen.as_ref().unwrap_or(&address).to_string()).await?);
        let identity = Identity::Joiner(join(&config, Join::new(address.clone(), contact)).await?);
        log.store_identity(serde_json::to_vec(&identity)?);
        identity
    };
    let (Identity::Founder { member, roster } | Identity::Joiner(Joined { member, roster, .. })) = identity;

    // The file may lack this replica, or give its id or its address to a former member.
    config.nodes.retain(|node| node.id != member.id && node.address != address);
    config.nodes.push(NodeConfig::new(member.id, address, member.role));

    let history = roster.history();
    let options =
        ClusterOptions::new(member.id).joined_in(roster).roster(members_to_link(log), log.committed_roster());
    let (cluster, mut incoming) = Cluster::<Raw>::start(config, options).await?;
    // Replicas of two histories can link. So the log names its history in each message, and drops those of
    // any other.
    log.replicate_over(cluster.clone(), history);

    // The log may have committed this replica's removal before the restart.
    let mut standing = cluster.set_roster(members_to_link(log), log.committed_roster())?;
    while standing == Standing::Member {
        tokio::select! {
            biased;
            () = log.roster_changed() => {
                standing = cluster.set_roster(members_to_link(log), log.committed_roster())?;
            }
            received = incoming.recv() => match received {
                Some(Received::Join(request)) => answer_joiner(log, request, member.id),
                Some(Received::Removed(_)) | None => break,
                Some(other) => log.handle(other),
            },
        }
    }
    cluster.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Returns the latest stored members. A member that they drop stays, as a standby, until that change commits.
fn members_to_link(log: &Log) -> Vec<NodeConfig> {
    let mut linked = log.latest_members();
    for old in log.committed_roster().nodes() {
        if !linked.iter().any(|new| new.id == old.id || new.address == old.address) {
            linked.push(NodeConfig::new(old.id, old.address, Role::Standby));
        }
    }
    linked
}

/// Only the leader can add a member, so any other replica sends the joiner there.
fn answer_joiner(log: &Log, request: JoinRequest, own_id: ReplicaId) {
    // Without a leader the request is dropped, and the joiner asks again.
    let Some(leader) = log.leader() else { return };
    if leader != own_id {
        return request.redirect(leader);
    }
    // Only an empty disk asks to join. A voter has then forgotten its votes, even if its promotion has not
    // committed.
    let id = request.member().id;
    let is_promoted = log.latest_members().iter().any(|node| node.id == id && node.role == Role::Voter);
    if request.is_known() && (request.member().role == Role::Voter || is_promoted) {
        return request.refuse(&format!("voter {id} has lost its disk; remove it, then join again"));
    }
    // The log ignores the proposal if the id or the address is taken.
    log.propose(request.member());
    request.accept();
}
