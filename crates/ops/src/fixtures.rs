//! A node whose shard the test polls by hand.

use std::net::TcpListener;
use std::time::Duration;

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::Secret;
use replink_transport::node::{Node, NodeOptions, Shard};

/// The heartbeat timeout, after which the shard counts as stalled.
pub(crate) const LONE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the only shard of a replica without peers.
pub(crate) fn lone_shard() -> Shard {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let secret = Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap();
    let config = Config::builder("orders").node(ReplicaId(0), listener.local_addr().unwrap());
    let mut config = config.shared_secret(secret).build().unwrap();
    config.link.heartbeat_interval = Duration::from_millis(20);
    config.link.heartbeat_timeout = LONE_TIMEOUT;
    let node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listener).unwrap();
    node.into_shards(1).unwrap().remove(0)
}
