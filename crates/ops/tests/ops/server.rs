//! A minimal embedding server, and the files of its cluster.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use replink_ops::{Monitor, Observer, Value};
use replink_tests::fixtures::SECRET;
use replink_tests::shard_threads::ShardThreads;
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions};
use tempfile::TempDir;

/// The files and listeners of a cluster.
pub(crate) struct Cluster {
    directory: TempDir,
    listeners: Vec<TcpListener>,
}

impl Cluster {
    pub(crate) fn new(replicas: usize) -> Self {
        let listeners = (0..replicas).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let cluster = Self { directory: TempDir::new().unwrap(), listeners };
        write_private(&cluster.path("cluster.key"), SECRET);
        cluster.write_config("cluster.toml", "shared_secret_file = 'cluster.key'");
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn write_config(&self, name: &str, auth: &str) {
        let node = |(id, address): (usize, SocketAddr)| format!("{{ id = {id}, address = '{address}' }}");
        let addresses = self.listeners.iter().map(|listener| listener.local_addr().unwrap());
        let nodes = addresses.enumerate().map(node).collect::<Vec<_>>().join(", ");
        let text = format!("[cluster]\nname = 'orders'\nnodes = [{nodes}]\n[cluster.auth]\n{auth}\n");
        write_private(&self.path(name), text.as_bytes());
    }

    /// Makes every `accept` of `replica` fail, as `ss -K` does.
    pub(crate) fn destroy_listener(&self, replica: u8) {
        let socket = OwnedFd::from(self.listeners[usize::from(replica)].try_clone().unwrap());
        TcpStream::from(socket).shutdown(Shutdown::Both).unwrap();
    }

    pub(crate) fn start(&self, replica: u8) -> Server {
        let config = Config::load(self.path("cluster.toml")).unwrap();
        let listener = self.listeners[usize::from(replica)].try_clone().unwrap();
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(replica)), listener).unwrap();
        let (shards, observer) = (node.into_shards(1).unwrap(), Observer::default());
        let monitor = Monitor::new(shards[0].handle()).with_observer(observer.clone());
        Server { monitor, _threads: ShardThreads::start(shards, move |_, event| observer.observe(event)) }
    }
}

/// Replaces a file atomically, so that a stalled test never exposes half of it.
pub(crate) fn write_private(path: &Path, content: &[u8]) {
    let temporary = path.with_extension("tmp");
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary).unwrap();
    file.write_all(content).unwrap();
    fs::rename(temporary, path).unwrap();
}

/// A running replica.
pub(crate) struct Server {
    pub(crate) monitor: Monitor,
    _threads: ShardThreads,
}

impl Server {
    /// Returns the value of the first sample of `name` that has all of `labels`.
    pub(crate) fn sample(&self, name: &str, labels: &[(&'static str, &str)]) -> Option<Value> {
        let mut found = None;
        self.monitor.visit(|family| {
            if family.name == name {
                let mut samples = family.samples.iter().filter(|sample| {
                    labels.iter().all(|&(name, value)| sample.labels.contains(&(name, value.to_owned())))
                });
                found = samples.next().map(|sample| sample.value.clone());
            }
        });
        found
    }
}
