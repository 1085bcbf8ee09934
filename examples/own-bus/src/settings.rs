//! The server's configuration file, whose roster has a format of its own.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use replink_compio::transport::config::NodeConfig;
use replink_compio::transport::mesh::Role;
use replink_compio::transport::{Config, ReplicaId};
use serde::Deserialize;

use crate::Failure;

pub(crate) struct Settings {
    pub(crate) server: Server,
    pub(crate) nodes: Vec<Node>,
    /// What replink has read from the same file.
    pub(crate) cluster: Config,
}

#[derive(Deserialize)]
struct File {
    server: Server,
    cluster: Cluster,
}

/// The table `[server]`, which `server.toml` explains.
#[derive(Deserialize, Clone, Copy)]
#[serde(deny_unknown_fields)]
pub(crate) struct Server {
    pub(crate) entries: Option<u64>,
    pub(crate) entry_bytes: u32,
    pub(crate) store_millis: u64,
    pub(crate) polling: bool,
}

#[derive(Deserialize)]
struct Cluster {
    nodes: Vec<Node>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Node {
    replica_id: u8,
    ip: IpAddr,
    ports: Ports,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
struct Ports {
    replica: u16,
    metrics: u16,
}

impl Node {
    pub(crate) fn id(&self) -> ReplicaId {
        ReplicaId(self.replica_id)
    }

    pub(crate) fn replica_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.ports.replica)
    }

    pub(crate) fn metrics_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.ports.metrics)
    }
}

/// Reads the server's own settings, and has replink load the rest of `[cluster]` from the same file.
pub(crate) fn load(path: &Path) -> Result<Settings, Failure> {
    let File { server, cluster: Cluster { nodes } } = read(path)?;
    let entry = |node: &Node| NodeConfig::new(node.id(), node.replica_address(), Role::Voter);
    let roster: Vec<_> = nodes.iter().map(entry).collect();
    let cluster = Config::loader().own_keys(["cluster.nodes"]).default_nodes(&roster).load(path)?;
    Ok(Settings { server, nodes, cluster })
}

fn read(path: &Path) -> Result<File, Failure> {
    let text = fs::read_to_string(path)?;
    // The file may have a secret. The error's `Display` quotes a line, and its `Debug` the whole text.
    toml::from_str(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = 1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count();
        format!("{}:{line}: {}", path.display(), error.message()).into()
    })
}
