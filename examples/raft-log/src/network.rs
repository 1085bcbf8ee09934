//! Everything that concerns the network.

use std::time::Duration;

use replink_openraft::{InConfig, Network};
use replink_tokio::transport::config::LinkConfig;
use replink_tokio::{Cluster, Config, Received, ReplicaId};
use tokio::sync::mpsc;

use crate::{Node, Result, new_raft, write_as_leader};

/// How many of the application's items may wait. A further request is dropped, and fails at its sender.
const WAITING_ITEMS_MAX: usize = 1024;

/// Starts the node in `slot`. In this example, a node's ID in the log is the number of its slot.
pub(crate) async fn start(slot: ReplicaId, mut config: Config) -> Result<Node> {
    limit_reconnect_delay(&mut config.link);
    let table = InConfig::new(&config, config.nodes.iter().map(|node| (u64::from(node.id.0), node.id)))?;
    let (cluster, incoming) = Cluster::start(config, slot).await?;

    let network = Network::new(cluster.clone());
    let group = network.group(0).directory(table);
    // The adapter keeps openraft's traffic, and passes everything else to the closure, which must not block.
    let (sender, others) = mpsc::channel(WAITING_ITEMS_MAX);
    tokio::spawn(network.serve(incoming, move |received| drop(sender.try_send(received))));

    let raft = new_raft(slot.0.into(), settings(), group.clone()).await?;
    // The peers' RPCs are refused until this call.
    group.serve(&raft);
    let node = Node { raft, group, cluster };
    tokio::spawn(handle_forwarded_lines(node.clone(), others));
    Ok(node)
}

fn settings() -> openraft::Config {
    openraft::Config {
        heartbeat_interval: 250,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        enable_pre_vote: Some(true),
        // With the default, a leader that loses power can lose an acknowledged write.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    }
}

/// Lowers `reconnect_max` if it is not below the election timeout, as with its default. A follower whose link keeps
/// failing would otherwise campaign while it waits for the next dial.
fn limit_reconnect_delay(link: &mut LinkConfig) {
    let election_timeout = Duration::from_millis(settings().election_timeout_min);
    if link.reconnect_max >= election_timeout {
        link.reconnect_max = election_timeout / 2;
        link.reconnect_min = link.reconnect_min.min(link.reconnect_max);
    }
}

/// The application's only requests are lines that followers forward to the leader.
async fn handle_forwarded_lines(node: Node, mut others: mpsc::Receiver<Received>) {
    while let Some(received) = others.recv().await {
        let Received::Request(line, responder) = received else { continue };
        let node = node.clone();
        tokio::spawn(async move {
            let outcome = write_as_leader(&node, &line).await;
            // If the reply is lost, the follower reports that the write is not confirmed.
            let _ = responder.reply(&outcome).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use replink_tokio::transport::handshake::Secret;

    use super::*;

    #[tokio::test]
    async fn a_node_runs_with_a_reconnect_delay_below_the_election_timeout() {
        let (slot, too_long) = (ReplicaId(0), Duration::from_secs(5));
        // The roster needs an address with a port. Nothing connects to port 7400, because the node has no peers and listens
        // on a port that the OS chooses.
        let alone = || {
            Config::builder("lines")
                .node(slot, SocketAddr::from((Ipv4Addr::LOCALHOST, 7400)))
                .listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
                .shared_secret(Secret::new(b"only this test uses the following key".to_vec()).unwrap())
        };
        for builder in [alone(), alone().reconnect_min(too_long).reconnect_max(too_long)] {
            let node = start(slot, builder.build().unwrap()).await.unwrap();
            let link = node.cluster.handle().unwrap().config().link;
            assert!(link.reconnect_max < Duration::from_millis(settings().election_timeout_min));
            assert!(link.reconnect_min <= link.reconnect_max);
        }
    }
}
