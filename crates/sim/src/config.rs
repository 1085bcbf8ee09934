//! Configurations for simulated clusters.

use std::net::SocketAddr;

use replink_frame::ReplicaId;
use replink_handshake::Secret;
use replink_transport::Config;

use crate::internals::network::{HostId, address_of};

/// Returns a configuration for replicas `0..replicas`, with the default settings and a fixed secret.
///
/// The secret is public, so the configuration is only fit for tests. Change its fields to test other
/// settings.
///
/// # Panics
///
/// Panics if `replicas` is 0.
pub fn test_config(replicas: u8) -> Config {
    // With spaces it would count as prose, and every simulated node would log a warning.
    let secret = Secret::new(b"the-public-secret-of-every-simulated-cluster".to_vec());
    let builder = Config::builder("simulation").shared_secret(secret.expect("the secret is long enough"));
    let builder = (0..replicas).map(ReplicaId).fold(builder, |builder, id| builder.node(id, address(id)));
    builder.build().unwrap_or_else(|errors| panic!("cannot configure {replicas} replicas: {errors}"))
}

/// Returns the address of `replica` on the simulated network. Use it to add a replica to a roster.
pub fn address(replica: ReplicaId) -> SocketAddr {
    address_of(HostId(replica.0))
}

/// Moves the roster to the simulated network, and clears the settings that describe a real machine or
/// network.
pub(crate) fn relocate(mut config: Config) -> Config {
    for node in &mut config.nodes {
        node.address = address(node.id).into();
    }
    config.replica_id = None;
    config.listen = None;
    config.source = None;
    config.auth.allow.clear();
    config
}
