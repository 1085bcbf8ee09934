//! Runs the manual's loop for monoio beside a task with a timer.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use embedders::monoio_shard::drive;
use futures_lite::future::or;
use monoio::{FusionDriver, LegacyDriver, RuntimeBuilder};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT};
use replink_tests::watchdog::with_watchdog;
use replink_transport::{Bytes, Command, Event, GenericHeader, Node, NodeOptions, ReplicaId, Shard};

const FRAMES: u32 = 1500;
const BODY_LEN: usize = 64 * 1024;

/// Keeps the link to replica 1 full until the node of `shard` stops.
fn flood(mut shard: Shard) {
    let header = GenericHeader::new(shard.handle().cluster(), Command::PREPARE, BODY_LEN);
    let body = Bytes::from(vec![7; BODY_LEN]);
    while !shard.is_stopped() {
        while shard.queue(ReplicaId(1), &header, body.clone()).is_ok() {}
        let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
        while events.next().is_some() {}
    }
}

/// Returns the most frames that a flooded shard handles between two ticks of a timer. A slow machine handles
/// fewer.
async fn most_frames_between_ticks() -> u32 {
    let fixture = ClusterFixture::new(2, "");
    let [peer, shard] = [0, 1].map(|id| {
        let config = fixture.config(AUTH, FAST_RECONNECT);
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(id)), fixture.listener(id));
        node.unwrap().into_shards(1).unwrap().remove(0)
    });
    let nodes = [peer.handle(), shard.handle()];
    let flooding = thread::spawn(|| flood(peer));

    let since_tick = Cell::new(0);
    let ticks = async {
        loop {
            monoio::time::sleep(Duration::from_millis(1)).await;
            since_tick.set(0);
        }
    };
    let mut frames = 0;
    let mut most = 0;
    let driven = drive(shard, |event| {
        if matches!(event, Event::Frame { .. }) && frames < FRAMES {
            thread::sleep(Duration::from_millis(1));
            since_tick.set(since_tick.get() + 1);
            most = most.max(since_tick.get());
            frames += 1;
            if frames == FRAMES {
                for node in &nodes {
                    node.shutdown();
                }
            }
        }
    });
    or(ticks, driven).await.unwrap();
    flooding.join().unwrap();
    most
}

#[test]
fn busy_shard_lets_the_timers_of_its_thread_run() {
    with_watchdog(|| {
        let mut preferred = RuntimeBuilder::<FusionDriver>::new().enable_timer().build().unwrap();
        let mut without_io_uring = RuntimeBuilder::<LegacyDriver>::new().enable_timer().build().unwrap();
        let most = [
            preferred.block_on(most_frames_between_ticks()),
            without_io_uring.block_on(most_frames_between_ticks()),
        ];
        assert!(most.iter().all(|&frames| frames < FRAMES / 5), "{most:?}");
    });
}
