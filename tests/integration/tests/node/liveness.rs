//! Tests of liveness (C-1, C-2) where a node has two links with one peer. `tests/guarantees` covers a single
//! link.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_handshake::ControlMessage;
use replink_tests::fixtures::SECRET;
use replink_tests::nodes::{expect_no_link_timeout, poll_until, poll_while, prepare};
use replink_tests::raw_peer::{RawPeer, at, command, put};
use replink_tests::timeouts::with_growing_times;
use replink_tests::watchdog::with_watchdog;
use replink_transport::codec::Received;
use replink_transport::mesh::DownReason;

use crate::mesh::{acceptor, dialed, dialed_by_hand, lenient_acceptor};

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
            let (mut pings, mut sent, began) = (Vec::new(), 0, Instant::now());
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
                sent += 1;
                began.elapsed() > Duration::from_millis(900) * scale && pings.len() == 8
            });
            // A frame that is still unread would make the link's end a loss.
            poll_until(&mut node, "all frames are taken", |node| node[0].frames().count() == sent);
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

/// The new link is not read until the previous link ends (C-3), so the node cannot see the peer's pings on
/// it. It must send pings of its own.
#[test]
fn link_waiting_for_its_predecessor_sends_pings() {
    with_watchdog(|| {
        let (fixture, mut node) = lenient_acceptor("heartbeat_interval = \"0s\"\n");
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
