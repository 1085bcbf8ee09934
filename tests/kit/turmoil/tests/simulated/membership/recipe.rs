//! The recipe of `docs/cluster/membership.md`, with `join` and `Cluster::start` from the simulation.

use std::error::Error;
use std::time::Duration;

use replink_tokio::transport::config::Address;
use replink_tokio::turmoil::join;
use replink_tokio::{ClusterOptions, Config, Identity, Join, Raw, Received, ReplicaId, Standing};

use super::log::Log;
use super::simulation::SimulatedCluster as Cluster;

/// Founds a cluster. This is a command of its own, which an operator runs once.
pub(crate) fn found(log: &Log, id: ReplicaId, address: Address) -> Result<(), Box<dyn Error>> {
    log.begin_history(&Identity::found(id, address, log.load_identity().as_ref(), log.last_index())?);
    Ok(())
}

/// Runs the replica at `address` until it is removed. With an empty disk, it joins through the member at
/// `contact`.
pub(crate) async fn run(
    log: &Log,
    config: Config,
    address: Address,
    contact: Option<Address>,
) -> Result<(), Box<dyn Error>> {
    if let (None, Some(contact)) = (log.load_identity(), contact) {
        let joined = join(&config, Join::new(address.clone(), contact).check_address()).await?;
        log.save_identity(&joined.into());
    }
    let identity = log.load_identity().ok_or("the disk is empty; join through a member")?;
    let options = ClusterOptions::from_identity(&identity, address).follow_log(log.rosters());
    let (cluster, mut incoming) = Cluster::<Raw>::start(config, options).await?;
    // The log must neither campaign nor vote until it has stored the identity's roster.
    log.replicate_over(cluster.clone(), identity.roster().history());

    let mut standing = cluster.follow_log(log.rosters())?;
    while standing == Standing::Member {
        tokio::select! {
            biased; // A joiner's answer must come from the latest rosters.
            () = log.roster_changed() => standing = cluster.follow_log(log.rosters())?,
            received = incoming.recv() => match received {
                Some(Received::Join(request)) => if let Some(request) = request.screen(log.leader()) {
                    log.propose(request.member());
                    request.accept();
                },
                Some(Received::Removed(_)) | None => break,
                Some(other) => log.handle(other),
            },
        }
    }
    cluster.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Begins a new history on a backup. This too is a command of its own, for a stopped replica.
pub(crate) fn restore(log: &Log, id: ReplicaId, address: Address) -> Result<(), Box<dyn Error>> {
    let backup = log.load_identity().ok_or("the disk is empty; put the backup on it first")?;
    log.begin_history(&backup.restore(id, address, log.last_index())?);
    Ok(())
}
