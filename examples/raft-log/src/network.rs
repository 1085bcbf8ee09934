//! Everything that concerns the network.

use futures_util::FutureExt;
use replink_openraft::{Network, join_as};
use replink_tokio::{Cluster, ClusterOptions, Config, Join, Received, ReplicaId};

use crate::{Raft, Result, new_raft, write_as_leader};

/// Starts the node `id`. A founder's slot is its ID, and a joiner gets a slot from the leader.
pub(crate) async fn start(id: u64, config: Config, join: Option<Join>) -> Result<(Raft, Cluster)> {
    let (cluster, incoming) = if let Some(join) = join {
        let joined = replink_tokio::join(&config, join_as(&id, join)?).await?;
        let options = ClusterOptions::new(joined.member.id).joined_at(joined.roster.version());
        Cluster::start(config.with_nodes(joined.roster.nodes())?, options).await?
    } else {
        Cluster::start(config, ReplicaId(id.try_into()?)).await?
    };
    let network = Network::new(cluster.clone());
    let group = network.group(0);
    let raft = new_raft(id, group.clone()).await?;
    group.serve(&raft);
    group.drive_roster(&raft);
    // The application's own requests are lines that followers forward to the leader.
    let leader = raft.clone();
    tokio::spawn(network.serve(incoming, move |received| {
        if let Received::Request(line, responder) = received {
            tokio::spawn(write_as_leader(leader.clone(), line).then(|outcome| responder.reply(&outcome)));
        }
    }));
    Ok((raft, cluster))
}
