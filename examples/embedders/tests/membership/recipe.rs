//! The recipe of `docs/embedding.md`, with `join` and `Cluster::start` from the simulation.

use std::error::Error;
use std::time::Duration;

use replink_tokio::turmoil::join;
use replink_tokio::{ClusterOptions, Config, Join, Raw, Received};

use crate::log::Log;
use crate::world::Simulated as Cluster;

/// Runs a replica. At its first start, one that is no founder passes `Join::new(own_address, any_member)`.
async fn run(log: &Log, mut config: Config, new: Option<Join>) -> Result<(), Box<dyn Error>> {
    if let Some(request) = new {
        let joined = join(&config, request).await?;
        log.store_identity(joined.member, joined.roster.version());
    }
    let (me, joined_at) = log.identity(); // A founder has its entry in the file, and version 0.
    config.nodes.retain(|node| node.id != me.id && node.address != me.address);
    config.nodes.push(me.clone().into());
    let options = ClusterOptions::new(me.id).joined_at(joined_at);
    let (cluster, mut incoming) = Cluster::<Raw>::start(config, options).await?;
    cluster.set_roster(log.latest_members(), log.committed_roster())?;
    loop {
        tokio::select! {
            () = log.roster_changed() => { cluster.set_roster(log.latest_members(), log.committed_roster())?; }
            received = incoming.recv() => match (received, log.leader()) {
                (Some(Received::Join(request)), Some(leader)) if leader != me.id => request.redirect(leader),
                (Some(Received::Join(request)), Some(_)) => {
                    log.propose(request.member()); // The log ignores it if the id or the address is taken.
                    request.accept();
                }
                (Some(Received::Removed(_)) | None, _) => break,
                (Some(other), _) => log.handle(&cluster, other),
            },
        }
    }
    cluster.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Runs the recipe, and records that it has ended.
pub(crate) async fn replica(log: Log, config: Config, new: Option<Join>) -> turmoil::Result {
    run(&log, config, new).await?;
    log.set_stopped();
    Ok(())
}

#[test]
fn the_manual_shows_this_code_in_at_most_30_lines() {
    let source = include_str!("recipe.rs");
    let recipe =
        &source[source.find("/// Runs a replica").unwrap()..source.find("\n/// Runs the recipe").unwrap()];
    assert!(recipe.lines().count() <= 30);
    assert!(include_str!("../../../../docs/embedding.md").contains(&format!("\n{recipe}```\n")));
}
