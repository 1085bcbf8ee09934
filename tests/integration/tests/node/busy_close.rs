//! Tests of a close that runs out of time while the link's shard is busy. That shard's input decides the
//! reason (D-14).

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::{GoodbyeReason, ReplicaId};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, prepare, start_all};
use replink_tests::watchdog::with_watchdog;
use replink_transport::Event;
use replink_transport::mesh::{DownReason, Loss};

/// Without heartbeats, the timeout limits only the close.
const LINK: &str = "lanes = 2\nheartbeat_interval = \"0s\"\nheartbeat_timeout = \"300ms\"\n";

/// Starts two replicas that have a lane on each of their two shards.
fn linked_pair() -> (ClusterFixture, Vec<Replica>) {
    let fixture = ClusterFixture::new(2, "");
    let mut replicas = start_all(&fixture, AUTH, &format!("{FAST_RECONNECT}{LINK}"), 2);
    poll_until(&mut replicas, "both lanes are up", |all| {
        all.iter().all(|replica| replica.ups().count() == 2)
    });
    (fixture, replicas)
}

/// Shuts replica `busy` down while its shard 1 is not polled, and its peer has sent `frames` to that shard.
/// Returns the reason that this shard then reports.
fn reason_of_busy_shard(busy: u8, frames: u32) -> DownReason {
    let (_fixture, mut replicas) = linked_pair();
    let mut server = replicas.remove(busy.into());
    for view in 0..frames {
        replicas[0].handle().send((ReplicaId(busy), 1), &prepare(view, 0), Bytes::new()).unwrap();
    }
    server.handle().shutdown();
    poll_until(&mut replicas, "the node has stopped without shard 1, and its peer has answered", |peer| {
        server.poll_shard(0, Duration::ZERO);
        server.shards[0].is_stopped() && peer[0].downs().count() == 2
    });
    poll_until(&mut replicas, "shard 1 has stopped", |_| {
        server.poll_shard(1, Duration::ZERO);
        server.shards[1].is_stopped()
    });
    assert_eq!(server.frames().count(), 0);
    server.downs().find(|down| down.peer.lane == 1).unwrap().reason
}

#[test]
fn busy_shard_reports_a_shutdown_that_has_lost_nothing() {
    with_watchdog(|| {
        for busy in [0, 1] {
            assert_eq!(reason_of_busy_shard(busy, 0), DownReason::Ended(GoodbyeReason::SHUTDOWN));
        }
    });
}

#[test]
fn busy_shard_reports_an_unread_frame_as_a_loss() {
    with_watchdog(|| {
        for busy in [0, 1] {
            assert_eq!(reason_of_busy_shard(busy, 1), DownReason::Lost(Loss::Unfinished));
        }
    });
}

/// Shard 1 is in the middle of a poll when shard 0 ends its link, and learns of that only in its next poll.
#[test]
fn statistics_count_a_frame_that_is_taken_after_the_close() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = linked_pair();
        let mut server = replicas.remove(0);
        let handle = server.handle();
        let bytes_before = handle.stats().received().bytes;
        replicas[0].handle().send((ReplicaId(0), 1), &prepare(0, 0), Bytes::new()).unwrap();
        let mut busy = server.shards.pop().unwrap();
        poll_until(&mut replicas, "shard 1 has read the frame", |_| {
            let _untaken = busy.poll(Some(Duration::ZERO)).unwrap();
            handle.stats().received().bytes > bytes_before
        });

        let mut events = busy.poll(Some(Duration::ZERO)).unwrap();
        handle.shutdown();
        poll_until(&mut replicas, "the node has stopped without shard 1", |_| {
            server.poll_shard(0, Duration::ZERO);
            server.shards[0].is_stopped()
        });
        assert_matches!(events.next(), Some(Event::Frame { .. }));

        server.shards.push(busy);
        poll_until(&mut replicas, "shard 1 has stopped", |_| {
            server.poll_shard(1, Duration::ZERO);
            server.shards[1].is_stopped()
        });
        let stats = handle.stats();
        assert_eq!((stats.received().frames, stats.ended.links), (1, 2));
    });
}
