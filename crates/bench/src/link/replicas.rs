//! Starts a node for each replica of a benchmark cluster.

use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions, Shard};

use super::Cluster;
use crate::Failure;

/// The shards of all replicas of a [`Cluster`].
#[derive(Debug)]
pub struct Replicas {
    /// The shards, indexed by replica and then by shard.
    pub shards: Vec<Vec<Shard>>,
}

impl Replicas {
    /// Starts a node with `shards` shards for each replica. The nodes connect once their shards are polled.
    /// Each shard must stay on the thread that first polls it.
    ///
    /// # Errors
    ///
    /// Fails if a node cannot start, for example because its driver is unavailable.
    pub fn start(cluster: &Cluster, shards: u16) -> Result<Self, Failure> {
        let start = |id| -> Result<_, Failure> {
            let options = NodeOptions::new(ReplicaId(id));
            let node = Node::with_listener(cluster.config().clone(), options, cluster.listener(id)?)?;
            Ok(node.into_shards(usize::from(shards))?)
        };
        Ok(Self { shards: (0..cluster.replicas()).map(start).collect::<Result<_, _>>()? })
    }
}

impl Drop for Replicas {
    /// Shuts the nodes down explicitly, because a node reports a fault if its shards are simply dropped.
    fn drop(&mut self) {
        for shard in self.shards.iter().flatten() {
            shard.handle().shutdown();
        }
    }
}
