//! Runs the manual's loop for a server with a tick.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::thread;
use std::time::{Duration, Instant};

use embedders::tick::take_input;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, poll_until, prepare, start_all};
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::{Event, ReplicaId};

/// They fit into one record, so they arrive together. Handling them takes several polls.
const FRAMES: u32 = 20;
const FRAME_TIME: Duration = Duration::from_millis(10);

/// Returns the number of frames of each tick that had any, if a tick has `time` for its input.
fn frames_per_tick(driver: &str, time: Duration) -> Vec<u32> {
    let settings = format!("driver = \"{driver}\"\nheartbeat_timeout = \"1h\"");
    let mut replicas = start_all(&ClusterFixture::new(2, ""), AUTH, &settings, 1);
    poll_until(&mut replicas, "the link is up", |replicas| replicas.iter().all(|end| end.links() == 1));
    for view in 0..FRAMES {
        replicas[0].handle().queue(ReplicaId(1), &prepare(view, 0), "").unwrap();
    }

    let mut ticks = Vec::new();
    let mut taken = 0;
    while taken < FRAMES {
        replicas[0].poll(Duration::from_millis(1));
        let taken_before = taken;
        let handle = |event: Event<'_>| {
            if let Event::Frame { frame, .. } = event {
                assert_eq!(frame.header().view.get(), taken);
                taken += 1;
                thread::sleep(FRAME_TIME);
            }
        };
        take_input(&mut replicas[1].shards[0], Instant::now() + time, handle).unwrap();
        ticks.push(taken - taken_before);
    }
    ticks.retain(|&frames| frames > 0);
    ticks
}

#[test]
fn one_tick_takes_a_whole_backlog_and_does_not_wait_for_its_deadline() {
    with_watchdog(|| {
        for driver in ["auto", "poll"] {
            assert_eq!(frames_per_tick(driver, 2 * TEST_TIME_MAX), [FRAMES], "{driver}");
        }
    });
}

#[test]
fn a_deadline_leaves_the_remaining_frames_to_the_next_tick() {
    with_watchdog(|| {
        for driver in ["auto", "poll"] {
            assert_eq!(frames_per_tick(driver, FRAME_TIME), [1; FRAMES as usize], "{driver}");
        }
    });
}
