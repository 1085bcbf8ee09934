//! A node rotates its key under a backlog, whatever the shape of its server's loop and whichever runtime runs
//! it.
//!
//! The peer is a prompt node that keeps every lane full of numbered frames. Queues and socket buffers have
//! their default sizes.

mod runtimes;
mod server;

use std::thread;
use std::time::{Duration, Instant};

use replink_tests::nodes::{ClusterFixture, prepare};
use replink_tests::shard_threads::wait_until;
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_transport::exchange::UnreachableReason;
use replink_transport::{Handle, Node, NodeOptions, ReplicaId};

use self::runtimes::Runtime;
use self::server::{Server, Shape};
use crate::support::settings::Settings;
use crate::support::threads::{Stop, Workers};

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A handshake may take as long as twelve slow frames, or eighteen ticks.
const HANDSHAKE_TIMEOUT: Duration = millis(1800);

/// How long an end may take to count a handshake whose connection it has already closed.
const COUNTING_MAX: Duration = Duration::from_secs(5);

/// The frames of 1 ms that fit into four ordinary polls.
const SHORT_POLL_FRAMES: u32 = 90;

const SLOW_FRAMES: Shape = Shape { frame_time: millis(150), ..Shape::PROMPT };
const TICK: Shape = Shape { frame_time: millis(1), pause: millis(100), ..Shape::PROMPT };
const BATCH_AFTERWARDS: Shape = Shape { frame_time: millis(1), store_time: millis(4), ..Shape::PROMPT };
const FOUR_SHARDS: Shape = Shape { frame_time: millis(1), shards: 4, ..Shape::PROMPT };

/// Runs the scenario with `shape` as the dialer and as the acceptor. Only the handshake's time limit grows
/// with `scale`, and the time for a slow frame, which is what that limit must allow for.
fn rotate_in_both_roles(runtime: Runtime, shape: Shape, scale: u32) {
    let shape =
        if shape == SLOW_FRAMES { Shape { frame_time: shape.frame_time * scale, ..shape } } else { shape };
    for own in [0, 1] {
        rotate(runtime, shape, own, HANDSHAKE_TIMEOUT * scale);
    }
}

fn rotate(runtime: Runtime, shape: Shape, own: u8, handshake_timeout: Duration) {
    let network = ClusterFixture::new(2, "");
    let settings = Settings::link(&format!("heartbeat_timeout = '1h'\nlanes = {}", shape.shards))
        .and_auth(&format!("handshake_timeout = '{}ms'", handshake_timeout.as_millis()));
    let config = |id, settings: &Settings| settings.config(id, [0, 1].map(|id| network.address(id)));
    let start = |id, runtime: Runtime, shape| {
        let options = NodeOptions::new(ReplicaId(id));
        let node =
            Node::with_listener(config(id, &settings.accepting_next_key()), options, network.listener(id));
        runtime.start(node.unwrap(), shape)
    };
    let server = start(own, runtime, shape);
    let peer = start(1 - own, Runtime::Threads, Shape { shards: shape.shards, ..Shape::PROMPT });
    let both = [&server, &peer];
    wait_while_linked(both, "every lane is up", || {
        both.iter().all(|end| end.log().lanes.iter().all(|lane| lane.ups == 1))
    });
    let dial_failures = || both.iter().map(|end| count_dial_failures(&end.node)).sum::<u64>();
    let earlier_failures = dial_failures();

    let mut feeder = Workers::default();
    feeder.spawn({
        let peer = peer.clone();
        move |stop| keep_lanes_full(&peer, ReplicaId(own), &stop)
    });
    // The polls of a server that stays away need a few rounds to reach their length.
    wait_while_linked(both, "the server is behind", || server.log().polls.len() >= 8);
    for end in both {
        end.node.reload(config(end.node.replica().0, &settings.with_next_key())).unwrap();
    }
    wait_while_linked(both, "every lane has a new link", || {
        if dial_failures() > earlier_failures {
            timed_out("the handshake of a renewal has failed");
        }
        both.iter().all(|end| end.log().lanes.iter().all(|lane| lane.ups >= 2))
    });
    if shape.pause.is_zero() {
        check_short_polls(&server.log().polls);
    }

    drop(feeder);
    server.log().shape = Shape::PROMPT;
    let sent: Vec<_> = peer.log().lanes.iter().map(|lane| lane.sent).collect();
    wait_while_linked(both, "every frame has arrived, and every lane is renewed", || {
        let has_all = server.log().lanes.iter().map(|lane| lane.received).eq(sent.iter().copied());
        has_all && both.iter().all(|end| end.log().lanes.iter().all(|lane| lane.renewals == 1))
    });
    for end in both {
        assert!(end.log().lanes.iter().all(|lane| lane.ups == 2));
    }
    for end in both {
        end.node.shutdown();
    }
}

/// Waits until `is_done`, and fails the test if a link goes down.
fn wait_while_linked(both: [&Server; 2], what: &str, mut is_done: impl FnMut() -> bool) {
    wait_until(what, || {
        let is_done = is_done();
        check_no_down(both);
        is_done
    });
}

/// The end that sends the last message of a handshake has its link at once. If the other end's time limit
/// expires before it reads that message, the link goes down. That counts as a timeout, and any other `Down`
/// is final.
fn check_no_down(both: [&Server; 2]) {
    let Some(reason) = both.iter().find_map(|end| end.down_reason()) else { return };
    let noticed_at = Instant::now();
    while noticed_at.elapsed() < COUNTING_MAX {
        if let Some(end) = both.iter().find(|end| has_abandoned_handshake(&end.node)) {
            timed_out(format_args!(
                "replica {} has abandoned a handshake, and a link is down: {reason}",
                end.node.replica()
            ));
        }
        thread::sleep(millis(10));
    }
    panic!("a link is down: {reason}");
}

fn has_abandoned_handshake(node: &Handle) -> bool {
    let stats = node.stats();
    stats.broken > 0 || stats.dial_failures.iter().any(|&(_, reason, _)| reason == UnreachableReason::Silent)
}

fn count_dial_failures(node: &Handle) -> u64 {
    node.stats().dial_failures.iter().map(|&(_, _, count)| count).sum()
}

fn keep_lanes_full(sender: &Server, to: ReplicaId, stop: &Stop) {
    while !stop.is_requested() {
        for (lane, state) in (0_u16..).zip(&mut sender.log().lanes) {
            for _ in 0..1000 {
                if sender.node.queue((to, lane), &prepare(state.sent, 0), "").is_err() {
                    break;
                }
                state.sent += 1;
            }
        }
        thread::sleep(millis(20));
    }
}

/// Checks that most frames have come in short polls. A single poll may be long, because a pause of the
/// machine counts as staying away.
fn check_short_polls(polls: &[u32]) {
    let all: u32 = polls.iter().sum();
    let in_short_polls: u32 = polls.iter().filter(|&&frames| frames <= SHORT_POLL_FRAMES).sum();
    if in_short_polls * 2 < all {
        timed_out(format_args!("the polls had these numbers of frames: {polls:?}"));
    }
}

macro_rules! scenarios {
    ($($name:ident: $shape:expr, $runtime:ident;)*) => {$(
        #[test]
        fn $name() {
            with_growing_times(|scale| rotate_in_both_roles(Runtime::$runtime, $shape, scale));
        }
    )*};
}

// A plain thread waits for one shard only.
scenarios! {
    slow_frames_on_threads: SLOW_FRAMES, Threads;
    slow_frames_on_compio: SLOW_FRAMES, Compio;
    slow_frames_on_tokio: SLOW_FRAMES, Tokio;
    a_tick_on_threads: TICK, Threads;
    a_tick_on_compio: TICK, Compio;
    a_tick_on_tokio: TICK, Tokio;
    a_batch_afterwards_on_threads: BATCH_AFTERWARDS, Threads;
    a_batch_afterwards_on_compio: BATCH_AFTERWARDS, Compio;
    a_batch_afterwards_on_tokio: BATCH_AFTERWARDS, Tokio;
    four_shards_on_one_thread_of_compio: FOUR_SHARDS, Compio;
    four_shards_on_one_thread_of_tokio: FOUR_SHARDS, Tokio;
}
