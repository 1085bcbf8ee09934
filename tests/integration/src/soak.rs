//! The soak workload: a long sequence of links and failed handshakes, used to find leaks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_handshake::Availability;
use replink_transport::node::NodeOptions;
use replink_transport::{Endpoint, Link, blocking};

use crate::fixtures::SECRET;
use crate::links::{AUTH, receive};
use crate::nodes::{ClusterFixture, Replica, poll_until, poll_while};
use crate::process;
use crate::raw_peer::{RawLink, RawPeer};
use crate::skip::local_host_or_1;
use crate::watchdog::test_deadline;

/// `[cluster.link]` settings that redial almost at once.
const LINK: &str = "reconnect_min = \"1ms\"\nreconnect_max = \"1ms\"\n";

/// The number of cycles after which the recorded events are discarded.
const BATCH: u64 = 100;

/// An accepting node and a dialing node, whose peer keeps connecting and disconnecting.
#[derive(Debug)]
pub struct Soak {
    fixture: ClusterFixture,
    acceptor: [Replica; 1],
    dialer: [Replica; 1],
    peers: [Endpoint; 2],
    cycles: u64,
    links: u64,
}

/// The resources that the process holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// Open file descriptors.
    pub files: usize,
    /// Resident memory, in bytes.
    pub memory: u64,
}

impl Soak {
    /// Starts both nodes.
    pub fn new() -> Self {
        // The test plays replica 1. Node 0 dials it, and it dials node 2. Nodes 0 and 2 do not know each
        // other.
        let fixture = ClusterFixture::new(3, "");
        let without = |id: u8| fixture.roster(AUTH, LINK, move |other| (other != id).then_some(""));
        let start = |id: u8, config| Replica::start(&fixture, config, NodeOptions::new(ReplicaId(id)), 1);
        let (acceptor, dialer) = ([start(2, without(0))], [start(0, without(2))]);
        let peers = [1, 2].map(|incarnation| fixture.endpoint(1, incarnation));
        Self { fixture, acceptor, dialer, peers, cycles: 0, links: 0 }
    }

    /// Runs `cycles` cycles, rounded up to a whole batch. In each role, half are links and half are failed
    /// handshakes.
    pub fn run(&mut self, cycles: u64) {
        let end = self.cycles + cycles;
        while self.cycles < end {
            let links = AtomicU64::new(0);
            let (fixture, cycles) = (&self.fixture, self.cycles..self.cycles + BATCH);
            let [dialing, accepting] = &self.peers;
            poll_while(&mut self.acceptor, || {
                for cycle in cycles.clone().step_by(2) {
                    dial_acceptor(fixture, dialing, cycle / 2, &links);
                }
            });
            poll_while(&mut self.dialer, || {
                for cycle in cycles.skip(1).step_by(2) {
                    accept_dialer(fixture, accepting, cycle / 2, &links);
                }
            });
            self.links += links.into_inner();
            self.cycles += BATCH;
            for node in [&mut self.acceptor, &mut self.dialer] {
                node[0].seen.clear();
                node[0].seen.shrink_to_fit();
            }
        }
    }

    /// Waits for both nodes to settle, and measures the process. Returns `None` without `/proc`.
    pub fn held(&mut self) -> Option<Held> {
        poll_until(&mut self.acceptor, "the acceptor has no connections", |node| {
            let stats = node[0].handle().stats();
            stats.links.is_empty() && stats.pending == 0
        });
        // A descriptor stays open until its pending operations complete, which takes a few more polls.
        (0..3).for_each(|_| self.acceptor[0].poll(Duration::from_millis(1)));
        // The dialer never stops retrying. Accept its current attempt and hold it, so that the count is
        // stable.
        let mut attempts = Vec::new();
        poll_until(&mut self.dialer, "the dialer has no link", |node| node[0].links() == 0);
        let listener = self.fixture.listener(1);
        attempts.push(poll_while(&mut self.dialer, || listener.accept().unwrap()));
        drop(listener);
        let files = process::open_files()?;
        Some(Held { files, memory: process::memory(std::process::id())?.0 })
    }

    /// Returns the number of cycles so far, and how many of them established a link.
    pub fn counts(&self) -> (u64, u64) {
        (self.cycles, self.links)
    }
}

impl Default for Soak {
    fn default() -> Self {
        Self::new()
    }
}

/// Connects to the accepting node. Depending on `cycle`, establishes a link or fails the handshake.
fn dial_acceptor(fixture: &ClusterFixture, peer: &Endpoint, cycle: u64, links: &AtomicU64) {
    let hello = RawPeer::new(1, SECRET).hello();
    match cycle % 6 {
        0 | 2 | 4 => {
            let (sender, mut receiver) = fixture.dial(peer, 2, 1).unwrap();
            if cycle % 6 == 2 {
                drop(sender);
                receiver.link().shutdown();
            } else {
                sender.goodbye(GoodbyeReason::OPERATOR).unwrap();
            }
            while receive(&mut receiver).is_ok() {}
            links.fetch_add(1, Ordering::Relaxed);
        }
        1 => drop(fixture.raw(2, 1)),
        3 => {
            let mut link = fixture.raw(2, local_host_or_1(2));
            link.send(&[0xa5; 600]);
            let _ = link.try_read();
        }
        _ => {
            let mut link = fixture.raw(2, local_host_or_1(3));
            link.send(&hello[..100]);
            link.reset();
        }
    }
}

/// Accepts a connection from the dialing node. Depending on `cycle`, establishes a link or fails the
/// handshake.
fn accept_dialer(fixture: &ClusterFixture, peer: &Endpoint, cycle: u64, links: &AtomicU64) {
    let (stream, _) = fixture.listener(1).accept().unwrap();
    match cycle % 4 {
        0 | 2 => {
            let link = Link::new(stream).unwrap();
            let link = blocking::accept(link, peer, Availability::Open, test_deadline()).unwrap();
            let (sender, mut receiver) = blocking::open(link, peer.outbound_limits()).unwrap();
            sender.goodbye(GoodbyeReason::OPERATOR).unwrap();
            while receive(&mut receiver).is_ok() {}
            links.fetch_add(1, Ordering::Relaxed);
        }
        1 => drop(stream),
        _ => {
            let mut link = RawLink(stream);
            let _ = link.try_read();
            link.send(&[7; 256]);
        }
    }
}
