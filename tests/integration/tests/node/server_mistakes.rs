//! Tests of the warnings that a node logs if its server does not poll a shard, or sends a frame that is too
//! large.

use std::assert_matches;
use std::pin::pin;
use std::process::{self, Command};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{GenericHeader, ReplicaId};
use replink_handshake::ControlMessage;
use replink_tests::alone::alone;
use replink_tests::children::Guard;
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, connected, prepare};
use replink_tests::shard_threads::wait_until;
use replink_tests::warnings::Warnings;
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::codec::Received;
use replink_transport::node::{Handle, Node, NodeOptions};

use crate::mesh::dialed;

const PEER: ReplicaId = ReplicaId(1);

/// A part of the warning of a late poll.
const LATE_POLL: &str = "not been polled";

/// Long enough for the keepalive thread to warn.
const LONG_WAIT: Duration = Duration::from_secs(4);

/// Runs `test` on a node without peers, in a process of its own. Its second argument returns the warnings of
/// late polls, from any thread.
fn with_lone_node(link: &'static str, shards: usize, test: fn(Replica, &dyn Fn() -> Vec<String>)) {
    alone(None, || {
        with_watchdog(move || {
            let warnings = Warnings::default();
            tracing::subscriber::set_global_default(warnings.clone()).unwrap();
            let fixture = ClusterFixture::new(1, "");
            let options = NodeOptions::new(ReplicaId(0));
            // `Replica::start` would disable the keepalive thread.
            let node = Node::with_listener(fixture.config(AUTH, link), options, fixture.listener(0)).unwrap();
            let replica = Replica::of(ReplicaId(0), drivers::shards(node, shards));
            test(replica, &|| warnings.all().into_iter().filter(|text| text.contains(LATE_POLL)).collect());
        });
    });
}

/// Polls only shard 0, which spends `time` waiting inside those polls.
fn poll_first_shard(replica: &mut Replica, time: Duration) {
    let end = Instant::now() + time;
    while let Some(rest) = end.checked_duration_since(Instant::now()) {
        replica.poll_shard(0, rest);
    }
}

#[test]
fn a_shard_that_is_not_polled_is_named_once() {
    with_lone_node("", 2, |mut replica, late_polls| {
        while late_polls().is_empty() {
            poll_first_shard(&mut replica, Duration::from_millis(100));
        }
        poll_first_shard(&mut replica, Duration::from_secs(2));
        assert_matches!(&late_polls()[..], [text] if text.contains("shard 1 has"), "{:?}", late_polls());
    });
}

/// On an async runtime, another task blocks the thread while the shard waits.
#[test]
fn an_outer_loop_that_misses_its_timeout_is_late() {
    with_lone_node("", 1, |mut replica, late_polls| {
        replica.poll(Duration::ZERO);
        assert!(replica.shards[0].timeout() < Some(Duration::from_secs(2)));
        while late_polls().is_empty() {
            thread::sleep(Duration::from_millis(100));
        }
        assert!(late_polls()[0].contains("shard 0 has"));
    });
}

#[test]
fn a_shard_that_waits_in_a_poll_or_on_its_descriptor_is_not_late() {
    with_lone_node("heartbeat_timeout = '1h'", 2, |mut replica, late_polls| {
        while replica.shards[1].timeout() < Some(LONG_WAIT) {
            replica.poll(Duration::ZERO);
        }
        poll_first_shard(&mut replica, LONG_WAIT);
        assert_eq!(late_polls(), [""; 0]);
    });
}

#[test]
fn a_process_that_was_stopped_is_not_to_blame() {
    // The short interval makes the keepalive thread look both just before the stop and just after it.
    with_lone_node("heartbeat_interval = '20ms'", 1, |mut replica, late_polls| {
        replica.poll(Duration::ZERO);
        thread::sleep(Duration::from_millis(50));
        let script = format!("kill -STOP {0}; sleep {1}; kill -CONT {0}", process::id(), LONG_WAIT.as_secs());
        assert!(Command::new("/bin/sh").args(["-c", &script]).status_guarded().unwrap().success());
        thread::sleep(Duration::from_millis(50));
        assert_eq!(late_polls(), [""; 0]);
    });
}

/// Leaves a linked node unpolled, and expects its pings to go on after its log has met `fault`.
fn expect_pings_despite(fault: fn(&str)) {
    with_watchdog(move || {
        let warnings = Warnings::with_fault(fault);
        tracing::subscriber::set_global_default(warnings.clone()).unwrap();
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, "heartbeat_interval = '50ms'\nheartbeat_timeout = '1h'");
        let options = NodeOptions::new(PEER).busy_max(TEST_TIME_MAX);
        let node = Node::with_listener(config, options, fixture.listener(1)).unwrap();
        let mut replicas = [Replica::of(PEER, drivers::shards(node, 1))];
        let (_sender, mut receiver) = dialed(&fixture, &mut replicas, 1);
        while !warnings.all().iter().any(|text| text.contains(LATE_POLL)) {
            thread::sleep(Duration::from_millis(100));
        }

        // Discard the pings from before the warning.
        receiver.set_timeout(Some(Duration::from_millis(1))).unwrap();
        while receiver.receive().unwrap().is_some() {}
        let mut pings = 0;
        wait_until("three more pings have arrived", || {
            if let Some(Received::Control(ControlMessage::Ping { .. })) = receiver.receive().unwrap() {
                pings += 1;
            }
            pings == 3
        });
    });
}

#[test]
fn a_log_that_blocks_does_not_stop_the_pings() {
    let block = |text: &str| {
        if text.contains(LATE_POLL) {
            thread::sleep(TEST_TIME_MAX);
        }
    };
    alone(None, || expect_pings_despite(block));
}

#[test]
fn a_log_that_panics_does_not_stop_the_pings() {
    alone(None, || expect_pings_despite(|text| assert!(!text.contains(LATE_POLL), "the log has failed")));
}

#[test]
fn every_way_to_send_logs_an_oversized_frame_once() {
    type IsRefused = fn(&Handle, &GenericHeader, Bytes) -> bool;
    let ways: [IsRefused; 6] = [
        |node, header, body| node.queue(PEER, header, body).is_err(),
        |node, header, body| node.send(PEER, header, body).is_err(),
        |node, header, body| {
            let mut send = pin!(node.queue_async(PEER, header, body));
            loop {
                if let Poll::Ready(result) = send.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    return result.is_err();
                }
            }
        },
        |node, header, body| node.sender(PEER, 0).unwrap().queue(header, body).is_err(),
        |node, header, body| node.sender(PEER, 0).unwrap().queue_all([(header, body)]).is_err(),
        |node, header, body| node.sender(PEER, 0).unwrap().queue_fragments(header, &[body]).is_err(),
    ];
    with_watchdog(move || {
        for is_refused in ways {
            let (_fixture, replicas) = connected(1, "max_frame_size = '64KiB'");
            let refuse = |announced, given| {
                let body = Bytes::from(vec![0; given]);
                Warnings::of(|| assert!(is_refused(&replicas[0].handle(), &prepare(0, announced), body)))
            };
            assert_eq!(refuse(1, 2), [""; 0], "another mistake is not logged");
            let first = refuse(70_000, 70_000);
            assert_matches!(&first[..], [text] if text.contains("70256 bytes") && text.contains("max_frame_size"));
            assert_eq!(refuse(70_000, 70_000), [""; 0]);
        }
    });
}
