//! A node that takes the place of one server, and speaks the example's protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use replink_compio::transport::config::NodeConfig;
use replink_compio::transport::mesh::Role;
use replink_compio::transport::{
    Command, Config, Event, GenericHeader, Handle, Node, NodeOptions, ReplicaId, Shard,
};
use replink_ops::{MetricsServer, Monitor, Reloader};

use crate::cluster::{Cluster, ENTRY_BYTES, REPLICAS};

const COMMIT: Command = Command(9);

pub(crate) struct RunningNode {
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<String>,
}

/// What the node and one peer have exchanged.
#[derive(Default)]
struct Progress {
    sent: u64,
    has_sent_last: bool,
    received: u64,
    gaps: u64,
    /// The peer's last entry, until the node has acknowledged it.
    owed: Option<u64>,
    has_stopped: bool,
    has_acknowledged: bool,
}

impl RunningNode {
    pub(crate) fn start(cluster: &Cluster, replica: u8, store_time: Duration) -> Self {
        let file = cluster.path(&format!("{replica}.toml"));
        let entry = |(id, &address)| NodeConfig::new(ReplicaId(id), address, Role::Voter);
        let roster: Vec<_> = REPLICAS.into_iter().zip(&cluster.addresses).map(entry).collect();
        let load = move || Config::loader().own_keys(["cluster.nodes"]).default_nodes(&roster).load(&file);
        let metrics = cluster.metrics[usize::from(replica)];
        let is_stopping = Arc::<AtomicBool>::default();
        let stop = Arc::clone(&is_stopping);
        let thread = thread::spawn(move || {
            let node = Node::bind(load().unwrap(), NodeOptions::new(ReplicaId(replica))).unwrap();
            let shard = node.into_shards(1).unwrap().remove(0);
            let monitor = Monitor::new(shard.handle());
            let reloader = Reloader::new().on_sighup().unwrap();
            let _reloader = reloader.start(&monitor, move |node| Ok(node.reload(load()?)?)).unwrap();
            let _server = MetricsServer::bind(metrics).unwrap().start(&monitor).unwrap();
            replicate(shard, store_time, &stop)
        });
        Self { is_stopping, thread }
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns the lines that the example would have printed.
    pub(crate) fn finish(self) -> String {
        self.thread.join().unwrap()
    }
}

fn replicate(mut shard: Shard, store_time: Duration, is_stopping: &AtomicBool) -> String {
    let node = shard.handle();
    let peers = REPLICAS.map(ReplicaId).into_iter().filter(|&peer| peer != node.replica());
    let mut peers: BTreeMap<_, _> = peers.map(|peer| (peer, Progress::default())).collect();
    let mut printed = Vec::new();
    while !shard.is_stopped() {
        for (&peer, progress) in &mut peers {
            progress.send(&node, peer, is_stopping.load(Ordering::Relaxed));
        }
        if peers.values().all(|peer| peer.has_stopped && peer.has_acknowledged && peer.owed.is_none()) {
            node.shutdown();
        }
        let mut events = shard.poll(Some(Duration::from_millis(2))).unwrap();
        while let Some(event) = events.next() {
            match event {
                Event::Frame { peer, frame, .. } => {
                    let op = u64::from_le_bytes(frame.header().reserved_command[..8].try_into().unwrap());
                    if let Some(gaps) = peers.get_mut(&peer).unwrap().receive(frame.header().command, op) {
                        printed.push(format!(
                            "replica {}: {op} entries from replica {peer}, with {gaps} gaps",
                            node.replica()
                        ));
                    }
                    thread::sleep(store_time / 2); // One thread serves both peers.
                }
                Event::Down(down) if !is_stopping.load(Ordering::Relaxed) => {
                    printed.push(format!("{down:?}"));
                }
                _ => {}
            }
        }
    }
    printed.join("\n")
}

impl Progress {
    /// Queues what the link has room for.
    fn send(&mut self, node: &Handle, peer: ReplicaId, is_stopping: bool) {
        let queue = |command, op: u64, len| {
            let mut header = GenericHeader::new(node.cluster(), command, len);
            header.reserved_command[..8].copy_from_slice(&op.to_le_bytes());
            node.queue(peer, &header, vec![0; len]).is_ok()
        };
        self.owed.take_if(|op| queue(Command::PREPARE_OK, *op, 0));
        if is_stopping {
            self.has_sent_last = self.has_sent_last || queue(COMMIT, self.sent, 0);
        } else {
            while queue(Command::PREPARE, self.sent + 1, ENTRY_BYTES) {
                self.sent += 1;
            }
        }
    }

    /// Returns the number of gaps once the peer has stopped.
    fn receive(&mut self, command: Command, op: u64) -> Option<u64> {
        match command {
            Command::PREPARE => {
                self.gaps += u64::from(op != self.received + 1);
                self.received = op;
            }
            COMMIT => {
                self.owed = Some(op);
                self.has_stopped = true;
                return Some(self.gaps + u64::from(op != self.received));
            }
            _ => self.has_acknowledged = true,
        }
        None
    }
}
