//! The server's configuration file, whose roster has a format of its own.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use replink_compio::transport::config::NodeConfig;
use replink_compio::transport::mesh::Role;
use replink_compio::transport::{Config, ReplicaId};
use serde::Deserialize;

use crate::Failure;

#[derive(Deserialize)]
struct File {
    cluster: Cluster,
}

#[derive(Deserialize)]
struct Cluster {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    replica_id: u8,
    ip: IpAddr,
    ports: Ports,
}

#[derive(Deserialize)]
struct Ports {
    replica: u16,
}

/// Reads the roster, and has replink load the rest of `[cluster]` from the same file.
pub(crate) fn load(path: &Path) -> Result<Config, Failure> {
    let file: File = toml::from_str(&fs::read_to_string(path)?)?;
    let entry = |node: &Node| {
        NodeConfig::new(ReplicaId(node.replica_id), SocketAddr::new(node.ip, node.ports.replica), Role::Voter)
    };
    let roster: Vec<_> = file.cluster.nodes.iter().map(entry).collect();
    Ok(Config::loader().own_keys(["cluster.nodes"]).default_nodes(&roster).load(path)?)
}
