//! Finds out the voters in the log of a peer that runs 0.1.3 or older. Its status does not name them.
//!
//! Such a peer only shows its committed roster. The one that it has announced may be outdated: a replica
//! announces the roster of its state machine while it still replays its log. So this asks again, in the way
//! of `replink probe`.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::time::{Duration, Instant};

use replink_tokio::{CommittedRoster, Config, Member, Role};
use replink_transport::incarnation;
use replink_transport::membership::internals::{Caller, Joiner, Reply, Request, call};
use replink_transport::node::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::peers::{Peers, ReplicaStatus};

/// The pause after a question without a useful answer. Each question costs a handshake.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns whether the voters in the latest membership of `peer` are certainly `pair`. The peer has reported
/// `status`.
///
/// `announced` is the newest roster that this replica has heard of.
pub(crate) async fn has_only_voters(
    peers: &Peers,
    peer: u64,
    status: &ReplicaStatus,
    announced: &CommittedRoster,
    pair: &BTreeSet<u64>,
) -> bool {
    if voters(announced) != *pair {
        return false;
    }
    let member = announced.members().iter().find(|member| u64::from(member.id.0) == peer);
    let Some(peer) = member.cloned() else { return false };
    let Some(config) = peers.handle().map(Handle::config) else { return false };
    let request = Request::Roster(announced.clone());
    let is_certain = match spawn_blocking(move || ask(&config, &peer, &request)).await {
        // A replica confirms a roster only if its log has no later one (I-12).
        Ok(Some(Reply::Confirmed(roster))) => voters(&roster) == *pair,
        // If it has applied its whole log, its committed roster is the latest.
        Ok(Some(Reply::Roster(roster))) => voters(&roster) == *pair && status.applied == status.last_log,
        _ => false,
    };
    if !is_certain {
        sleep(RETRY_PAUSE).await;
    }
    is_certain
}

fn ask(config: &Config, peer: &Member, request: &Request) -> Option<Reply> {
    let endpoint = Joiner::endpoint_of(config, incarnation().ok()?).ok()?;
    let addresses = peer.address.to_socket_addrs().ok()?.collect();
    let timeout = config.auth.handshake_timeout;
    let now = Instant::now();
    let caller = Caller::new(&endpoint, peer.id, addresses, request, timeout, now + 2 * timeout, now);
    let (answering, reply) = call(&endpoint, caller).ok()?;
    (answering.replica == peer.id).then_some(reply)
}

fn voters(roster: &CommittedRoster) -> BTreeSet<u64> {
    let voters = roster.members().iter().filter(|member| member.role == Role::Voter);
    voters.map(|member| member.id.0.into()).collect()
}
