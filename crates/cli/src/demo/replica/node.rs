//! Starts the node of a demo replica.

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions, Shard};

use crate::arguments::DemoReplicaOptions;
use crate::command_policy::command_policy;
use crate::demo::protocol::RELEASE;
use crate::shard_threads::{Handler, ShardThreads};

/// Starts a node and its shard threads. `handler` creates each shard's handler.
pub(super) fn start<H: Handler>(
    options: &DemoReplicaOptions,
    config: Config,
    handler: impl FnMut(&Shard) -> H,
) -> Result<ShardThreads, String> {
    let node = NodeOptions::new(ReplicaId(options.replica_id)).release(RELEASE).commands(command_policy());
    let node = Node::bind(config, node).map_err(|error| error.to_string())?;
    let shards = node.into_shards(options.shards.into()).map_err(|error| error.to_string())?;
    let handle = shards.first().map(Shard::handle).ok_or("a replica needs a shard")?;
    ShardThreads::start(handle, shards, handler).map_err(|error| error.to_string())
}
