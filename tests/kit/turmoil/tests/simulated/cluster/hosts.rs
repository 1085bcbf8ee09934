//! The simulated machines, and their configuration.

use std::time::Duration;

use replink_tokio::transport::config::{Address, ConfigBuilder};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::{Config, ReplicaId};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The time that a message takes between two hosts.
pub(super) const LATENCY: Duration = Duration::from_millis(10);

pub(super) fn host(n: u8) -> String {
    format!("host-{n}")
}

pub(super) fn address(n: u8) -> Address {
    format!("{}:7400", host(n)).parse().unwrap()
}

pub(super) fn config(replicas: u8) -> ConfigBuilder {
    let config = Config::builder("orders")
        .shared_secret(Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap());
    (0..replicas).fold(config, |config, n| config.node(ReplicaId(n), address(n)))
}
