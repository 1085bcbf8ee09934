//! Tests of what counts as evidence that a peer is alive (C-1), and of when a node sends pings (C-2).

use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::ControlMessage;
use replink_tests::fixtures::SECRET;
use replink_tests::links::AUTH;
use replink_tests::nodes::{
    ClusterFixture, Replica, expect_no_link_timeout, heartbeats, poll_until, poll_while, prepare,
};
use replink_tests::raw_peer::{RawPeer, at, command, put};
use replink_tests::timeouts::with_growing_times;
use replink_tests::watchdog::with_watchdog;
use replink_transport::Received;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::NodeOptions;
use socket2::SockRef;

use crate::mesh::{acceptor, dialed, dialed_by_hand};

/// Slowly sends the bytes of a record or header that never completes, as an on-path attacker without a key
/// could.
struct Drip {
    rest: std::vec::IntoIter<u8>,
    pause: Duration,
    last: Instant,
}

impl Drip {
    fn new(scale: u32) -> Self {
        let mut bytes = vec![0; 250];
        bytes[2] = 1; // makes the first bytes a valid record length
        Self { rest: bytes.into_iter(), pause: Duration::from_millis(8) * scale, last: Instant::now() }
    }

    fn send_if_due(&mut self, stream: &mut impl Write) {
        if self.last.elapsed() >= self.pause {
            self.last = Instant::now();
            let byte = self.rest.next().expect("ran out of bytes to drip");
            // If the node has closed the link, its event says why.
            let _ = stream.write_all(&[byte]);
        }
    }
}

#[test]
fn unauthenticated_bytes_do_not_keep_a_sealed_link_alive() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor(&format!("{}sealed = \"required\"\n", heartbeats(50, 300)));
        let (sender, _receiver) = dialed(&fixture, &mut node, 5);
        let mut drip = Drip::new(1);
        poll_until(&mut node, "the link has timed out", |node| {
            drip.send_if_due(&mut sender.link().stream());
            node[0].downs().count() == 1
        });
        let reason = node[0].downs().next().unwrap().reason;
        assert!(matches!(reason, DownReason::Lost(Loss::Silent(_))), "{reason:?}");
    });
}

/// On an unsealed link any byte counts, because a large frame may take longer than the timeout.
#[test]
fn any_bytes_keep_an_unsealed_link_alive() {
    with_growing_times(|scale| {
        let (fixture, mut node) = acceptor(&format!("{}sealed = \"off\"\n", heartbeats(50, 300 * scale)));
        let (sender, _receiver) = dialed(&fixture, &mut node, 5);
        let (mut drip, began) = (Drip::new(scale), Instant::now());
        poll_until(&mut node, "three timeouts have passed", |node| {
            expect_no_link_timeout(node);
            drip.send_if_due(&mut sender.link().stream());
            began.elapsed() > Duration::from_millis(900) * scale
        });
        assert_eq!((node[0].links(), node[0].downs().count()), (1, 0));
    });
}

/// A busy follower stops reading, so its TCP window closes. It still sends pings and its host still
/// acknowledges probes, so this is backpressure and not a loss. Version 1 has no pings, and relies on the
/// host alone.
#[test]
fn a_peer_that_does_not_read_keeps_its_link() {
    with_growing_times(|scale| {
        for (auth, version) in [("", 2), ("min_version = 1\nversion = 1\n", 1)] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(&format!("{AUTH}\n{auth}"), &heartbeats(50, 300 * scale));
            let endpoint = config.endpoint(ReplicaId(0), 7, 5).unwrap();
            let mut node = [Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1)];
            let (mut sender, _unread) = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
            SockRef::from(sender.link()).set_recv_buffer_size(4096).unwrap();
            poll_until(&mut node, "the link is up", |node| {
                expect_no_link_timeout(node);
                node[0].links() == 1
            });
            let (mut began, mut full) = (Instant::now(), false);
            poll_until(&mut node, "the queue has been full for five timeouts", |node| {
                expect_no_link_timeout(node);
                // If the node has closed the link, its event says why.
                let _ = sender.ping();
                let sent = node[0].handle().send(ReplicaId(0), &prepare(1, 1 << 16), vec![7; 1 << 16]);
                if sent.is_err() && !std::mem::replace(&mut full, true) {
                    began = Instant::now();
                }
                full && began.elapsed() > Duration::from_millis(1500) * scale
            });
            assert_eq!((node[0].links(), node[0].downs().count()), (1, 0), "version {version}");
        }
    });
}

/// An on-path attacker delays the traffic of a replica that has since died, and releases it slowly: frames,
/// and pongs for old pings. The restarted replica must still be admitted at once.
#[test]
fn delayed_traffic_does_not_lock_out_a_restarted_replica() {
    with_growing_times(|scale| {
        for sealed in ["required", "off"] {
            let link = format!("heartbeat_interval = \"{}ms\"\nsealed = \"{sealed}\"\n", 50 * scale);
            let (fixture, mut node) = acceptor(&link);
            let (mut sender, mut receiver) = dialed(&fixture, &mut node, 5);
            receiver.set_timeout(Some(Duration::from_millis(1))).unwrap();
            let (mut pings, began) = (Vec::new(), Instant::now());
            poll_until(&mut node, "the last timely pong is stale", |node| {
                expect_no_link_timeout(node);
                if let Some(Received::Control(ControlMessage::Ping { counter })) = receiver.receive().unwrap()
                {
                    pings.push(counter);
                }
                // While the replica is alive, it answers at once. After that, pongs lag by eight pings and
                // frames keep flowing.
                let living = began.elapsed() < Duration::from_millis(200) * scale;
                if pings.len() > if living { 0 } else { 8 } {
                    sender.pong(pings.remove(0)).unwrap();
                }
                sender.send(&prepare(1, 0), Bytes::new()).unwrap();
                began.elapsed() > Duration::from_millis(900) * scale && pings.len() == 8
            });
            assert_eq!(
                (node[0].links(), node[0].downs().count()),
                (1, 0),
                "the link stays up until it is replaced"
            );
            let endpoint = fixture.endpoint(0, 6);
            let _restarted = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
            poll_until(&mut node, "the link is up", |node| node[0].ups().count() == 2);
            assert_eq!(node[0].downs().next().unwrap().reason, DownReason::Superseded);
            assert_eq!(node[0].ups().last().unwrap().peer.incarnation, 6);
            assert_eq!(node[0].warnings().count(), 0, "no duplicate should be reported");
        }
    });
}

/// C-2: a node without heartbeats still answers pings, and sends its own while a frame is arriving.
#[test]
fn node_without_heartbeats_pings_while_a_frame_arrives() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("heartbeat_interval = \"0s\"\n");
        let (mut link, session) = dialed_by_hand(&fixture, &mut node);
        let peer = RawPeer::new(0, SECRET);
        link.send(&peer.control(&session, "dialer->acceptor", command::PING, 1, 0));
        let pong = poll_while(&mut node, || link.read());
        assert_eq!((pong[at::COMMAND], &pong[136..144]), (command::PONG, &1u64.to_le_bytes()[..]));
        // Send a header without its body.
        let mut frame = peer.frame(command::PREPARE);
        put(&mut frame, at::SIZE, &100_256u32.to_le_bytes());
        let began = Instant::now();
        link.send(&frame);
        for _ in 0..3 {
            assert_eq!(poll_while(&mut node, || link.read())[at::COMMAND], command::PING);
        }
        let took = began.elapsed();
        assert!(took >= Duration::from_secs(2), "pings are at least a second apart: {took:?}");
        assert_eq!((node[0].links(), node[0].downs().count()), (1, 0));
        link.send(&vec![0; 100_000]);
        poll_until(&mut node, "the frame has arrived", |node| node[0].frames().count() == 1);
    });
}

/// The new link is not read until the previous link ends (C-3), so the node cannot see the peer's pings on
/// it. It must send pings of its own.
#[test]
fn link_waiting_for_its_predecessor_sends_pings() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("heartbeat_interval = \"0s\"\n");
        let peer = RawPeer::new(0, SECRET);
        let mut frame = peer.frame(command::PREPARE);
        put(&mut frame, at::SIZE, &100_256u32.to_le_bytes());
        let (mut before, _) = dialed_by_hand(&fixture, &mut node);
        before.send(&frame); // the body never follows
        let (mut next, _) = dialed_by_hand(&fixture, &mut node);
        next.send(&peer.frame(command::PREPARE));
        assert_eq!(poll_while(&mut node, || next.read())[at::COMMAND], command::PING);
        assert_eq!(node[0].frames().count(), 0);
    });
}
