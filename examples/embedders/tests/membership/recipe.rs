//! The recipe of `docs/embedding.md`, with `join` and `Cluster::start` from the simulation.

use std::error::Error;
use std::time::Duration;

use replink_tokio::turmoil::join;
use replink_tokio::{ClusterOptions, Config, Join, JoinRequest, Raw, Received, ReplicaId};

use crate::log::Log;
use crate::world::Simulated as Cluster;

/// Runs a replica until it is removed or its cluster stops.
///
/// A replica that is not a founder passes `Join::new(own_address, any_member)` at its first start.
async fn run(log: &Log, mut config: Config, first_start: Option<Join>) -> Result<(), Box<dyn Error>> {
    if let Some(request) = first_start {
        let joined = join(&config, request).await?;
        log.store_identity(joined.member, joined.roster.version());
    }
    // A founder's identity is its entry in the file, and its `joined_at` is 0.
    let identity = log.identity();
    let own_id = identity.member.id;

    // The file may lack this replica, or give its ID or its address to a former member.
    config.nodes.retain(|node| node.id != own_id && node.address != identity.member.address);
    config.nodes.push(identity.member.into());

    let options = ClusterOptions::new(own_id).joined_at(identity.joined_at);
    let (cluster, mut incoming) = Cluster::<Raw>::start(config, options).await?;
    cluster.set_roster(log.latest_members(), log.committed_roster())?;
    loop {
        tokio::select! {
            () = log.roster_changed() => {
                cluster.set_roster(log.latest_members(), log.committed_roster())?;
            }
            received = incoming.recv() => match received {
                Some(Received::Join(request)) => match log.leader() {
                    Some(leader) => answer_joiner(log, request, own_id, leader),
                    // There is no leader yet. If the request is dropped, the joiner asks again.
                    None => log.handle(&cluster, Received::Join(request)),
                },
                Some(Received::Removed(_)) | None => break,
                Some(other) => log.handle(&cluster, other),
            },
        }
    }
    cluster.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Only the leader can add a member, so any other replica sends the joiner there.
fn answer_joiner(log: &Log, request: JoinRequest, own_id: ReplicaId, leader: ReplicaId) {
    if leader == own_id {
        // The log ignores the proposal if the ID or the address is taken.
        log.propose(request.member());
        request.accept();
    } else {
        request.redirect(leader);
    }
}

/// Runs the recipe, and records that it has ended.
pub(crate) async fn replica(log: Log, config: Config, first_start: Option<Join>) -> turmoil::Result {
    run(&log, config, first_start).await?;
    log.set_stopped();
    Ok(())
}

#[test]
fn the_manual_shows_this_code() {
    let source = include_str!("recipe.rs");
    let start = source.find("/// Runs a replica").unwrap();
    let end = source.find("\n/// Runs the recipe").unwrap();
    let recipe = &source[start..end];
    let manual = include_str!("../../../../docs/embedding.md");
    assert!(manual.contains(&format!("\n{recipe}```\n")), "docs/embedding.md shows other code");
}
