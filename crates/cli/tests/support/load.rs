//! A load generator: an in-process replica 0 that sends Prepares continuously and verifies every
//! acknowledgement.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_transport::SendCause;
use replink_transport::config::Config;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::handshake::Peer;
use replink_transport::mesh::DownReason;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Shard};

use super::process::TEST_TIMEOUT;

/// The size and rate of the load.
#[derive(Clone, Copy)]
pub struct Shape {
    /// The largest body, in bytes.
    pub body_max: usize,
    /// The most unacknowledged Prepares per peer.
    pub in_flight_max: usize,
    /// The pause between refills of that window.
    pub interval: Duration,
}

impl Shape {
    /// Sends as fast as possible.
    pub const FULL: Self = Self { body_max: 400, in_flight_max: 64, interval: Duration::ZERO };
}

/// The number of Prepares that each peer has acknowledged so far.
type Progress = Arc<Mutex<BTreeMap<ReplicaId, u64>>>;

/// A running load generator.
pub struct Load {
    pub handle: Handle,
    stop: Arc<AtomicBool>,
    progress: Progress,
    thread: thread::JoinHandle<Report>,
}

/// What replica 0 observed.
#[derive(Default)]
pub struct Report {
    pub ups: Vec<Peer>,
    pub downs: Vec<(ReplicaId, DownReason)>,
    /// The number of queued frames lost when links went down.
    pub undelivered: u64,
    pub reloads: usize,
    pub warnings: Vec<String>,
    /// The cause of each failed send. The Prepare is retried, normally on the next link.
    pub refused: Vec<SendCause>,
    /// The number of acknowledged Prepares, over all links.
    pub acknowledged: u64,
    /// The number of Prepares that were unacknowledged when their link went down. They are resent on the
    /// next link, as a consensus protocol would do.
    pub resent: usize,
    peers: BTreeMap<ReplicaId, Sequences>,
    progress: Progress,
}

/// The outstanding sequence numbers of one peer, in order.
#[derive(Debug, Default)]
struct Sequences {
    /// Sent, but not yet acknowledged.
    in_flight: VecDeque<u32>,
    /// Waiting to be resent.
    to_resend: VecDeque<u32>,
    /// When the last acknowledgement arrived on the current link.
    last_ack: Option<Instant>,
    /// The longest gap between acknowledgements on one link.
    pause_max: Duration,
}

impl Load {
    pub fn start(config: Config) -> Self {
        Self::shaped(config, Shape::FULL)
    }

    pub fn shaped(config: Config, shape: Shape) -> Self {
        let peers = config.nodes.iter().map(|node| node.id).filter(|&id| id != ReplicaId(0));
        let peers = peers.map(|id| (id, Sequences::default())).collect();
        let report = Report { peers, ..Report::default() };
        let node = Node::bind(config, NodeOptions::new(ReplicaId(0))).unwrap();
        let shard = node.into_shards(1).unwrap().remove(0);
        let (handle, stop) = (shard.handle(), Arc::new(AtomicBool::new(false)));
        let (stopping, progress) = (Arc::clone(&stop), Arc::clone(&report.progress));
        let thread = thread::spawn(move || run(shard, shape, &stopping, report));
        Self { handle, stop, progress, thread }
    }

    /// Returns the number of Prepares that `peer` has acknowledged so far.
    pub fn acknowledged(&self, peer: u8) -> u64 {
        self.progress.lock().unwrap().get(&ReplicaId(peer)).copied().unwrap_or_default()
    }

    /// Stops the load once all outstanding Prepares are acknowledged.
    pub fn stop(self) -> Report {
        self.stop.store(true, Ordering::Release);
        self.thread.join().unwrap()
    }
}

fn run(mut shard: Shard, shape: Shape, stop: &AtomicBool, mut report: Report) -> Report {
    let handle = shard.handle();
    let (mut sequence, mut deadline) = (0, None);
    let mut next_round = Instant::now();
    loop {
        let stopping = stop.load(Ordering::Acquire);
        if stopping {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + TEST_TIMEOUT);
            assert!(Instant::now() < deadline, "not acknowledged: {:?}", report.peers);
            if report.peers.values().all(|peer| peer.in_flight.is_empty() && peer.to_resend.is_empty()) {
                return report;
            }
        }
        let now = Instant::now();
        let is_due = stopping || now >= next_round;
        if is_due {
            next_round = now + shape.interval;
        }
        // Links change only during `poll`, so they are stable in this loop.
        for (&peer, sequences) in report.peers.iter_mut().filter(|_| is_due) {
            while handle.link(peer, 0).is_some() && sequences.in_flight.len() < shape.in_flight_max {
                let Some(next) = sequences.to_resend.pop_front().or_else(|| (!stopping).then_some(sequence))
                else {
                    break;
                };
                let body = Bytes::from(body(next, shape.body_max));
                let mut prepare = GenericHeader::new(handle.cluster(), Command::PREPARE, body.len());
                prepare.view = next.into();
                sequence = sequence.max(next + 1);
                if let Err(error) = shard.send(peer, &prepare, body) {
                    report.refused.push(error.cause());
                    sequences.to_resend.push_front(next);
                    break;
                }
                sequences.in_flight.push_back(next);
            }
        }
        let mut events = shard.poll(Some(Duration::from_millis(5))).unwrap();
        while let Some(event) = events.next() {
            report.take(event, shape.body_max);
        }
    }
}

/// Returns a body that repeats `sequence`. Consecutive bodies have very different lengths.
fn body(sequence: u32, max: usize) -> Vec<u8> {
    const STEP: usize = 7919;
    sequence.to_le_bytes().repeat(1 + sequence as usize * STEP % (max / 4))
}

impl Report {
    /// Returns the longest gap between a peer's acknowledgements while its link was up.
    pub fn pause_max(&self, peer: u8) -> Duration {
        self.peers[&ReplicaId(peer)].pause_max
    }

    fn take(&mut self, event: Event<'_>, body_max: usize) {
        match event {
            Event::Up(up) => self.ups.push(up.peer),
            Event::Frame { peer, frame, .. } => {
                let header = frame.header();
                assert_eq!(header.command, Command::PREPARE_OK);
                let sequences = self.peers.get_mut(&peer).unwrap();
                let expected = sequences.in_flight.pop_front();
                assert_eq!(Some(header.view.get()), expected, "lost, duplicated or out of order");
                let hash = blake3::hash(&body(header.view.get(), body_max));
                assert_eq!(header.reserved_command[..32], *hash.as_bytes());
                self.acknowledged += 1;
                *self.progress.lock().unwrap().entry(peer).or_default() += 1;
                let now = Instant::now();
                let pause = now - sequences.last_ack.replace(now).unwrap_or(now);
                sequences.pause_max = sequences.pause_max.max(pause);
            }
            Event::Down(down) => {
                let peer = self.peers.get_mut(&down.peer.replica).unwrap();
                self.resent += peer.in_flight.len();
                peer.last_ack = None;
                // Resend in order: the in-flight Prepares precede those already waiting to be resent.
                peer.in_flight.append(&mut peer.to_resend);
                peer.to_resend = std::mem::take(&mut peer.in_flight);
                self.undelivered += down.undelivered;
                self.downs.push((down.peer.replica, down.reason));
            }
            Event::Reloaded(_) => self.reloads += 1,
            Event::Warning(warning) => self.warnings.push(warning.to_string()),
            _ => {}
        }
    }
}
