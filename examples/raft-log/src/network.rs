//! Everything that concerns the network.

use replink_openraft::{Network, join_as};
use replink_tokio::{Cluster, ClusterOptions, Config, Incoming, Join, Received, ReplicaId};

use crate::{Node, Raft, Result, new_raft, write_as_leader};

/// Starts the node `id`. A founder passes no `join`.
pub(crate) async fn start(id: u64, config: Config, join: Option<Join>) -> Result<Node> {
    let (cluster, incoming) = if let Some(join) = join {
        join_cluster(id, config, join).await?
    } else {
        // A founder's slot in the cluster is its node ID.
        let slot = ReplicaId(id.try_into()?);
        Cluster::start(config, slot).await?
    };

    let network = Network::new(cluster.clone());
    let group = network.group(0);
    let raft = new_raft(id, group.clone()).await?;
    // Pass the peers' RPCs to `raft`, and make the cluster's links follow its membership.
    group.serve(&raft);
    group.drive_roster(&raft);

    // The adapter keeps openraft's traffic, and passes everything else to the closure.
    let own_raft = raft.clone();
    tokio::spawn(network.serve(incoming, move |received| handle_forwarded_line(&own_raft, received)));
    Ok(Node { raft, cluster })
}

/// Asks the leader for a slot, and starts in it with the roster from the leader's answer.
async fn join_cluster(id: u64, config: Config, join: Join) -> Result<(Cluster, Incoming)> {
    let request = join_as(&id, join)?;
    let joined = replink_tokio::join(&config, request).await?;
    let config = config.with_nodes(joined.roster.nodes())?;
    let options = ClusterOptions::new(joined.member.id).joined_at(joined.roster.version());
    Ok(Cluster::start(config, options).await?)
}

/// The application's only requests are lines that followers forward to the leader.
fn handle_forwarded_line(raft: &Raft, received: Received) {
    let Received::Request(line, responder) = received else { return };
    let raft = raft.clone();
    // The write needs a task of its own, because openraft's traffic waits until this function returns.
    tokio::spawn(async move {
        let outcome = write_as_leader(&raft, &line).await;
        // If the reply is lost, the follower reports that the write is not confirmed.
        let _ = responder.reply(&outcome).await;
    });
}
