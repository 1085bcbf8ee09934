//! The promises of `NodeOptions::poll_bytes`.

use std::time::Duration;

use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_sim::internals::trace::Trace;
use replink_transport::config::Policy;
use replink_transport::{Config, NodeOptions, ReplicaId};

use super::embedder::Pace;
use super::pair::{ACCEPTOR, DIALER, ENDS, PacedPair, config};
use super::server::Server;

const KIB: u64 = 1024;

/// With bodies of 1 KiB, these are about 10 MiB.
const STREAM_FRAMES: u32 = 8_000;

/// The server polls again after this time, so a test can look at each poll.
const STEP: Pace = Pace { tick: MILLISECOND, ..Pace::PROMPT };

/// Returns a pair whose servers poll in steps, and whose queues and connections hold a whole stream.
fn linked(poll_bytes: Option<u64>, change: impl FnOnce(&mut Config)) -> PacedPair {
    linked_with_capacity(16 << 20, poll_bytes, change)
}

fn linked_with_capacity(
    capacity: usize,
    poll_bytes: Option<u64>,
    change: impl FnOnce(&mut Config),
) -> PacedPair {
    let mut config = config(&[0]);
    config.link.send_queue_frames = STREAM_FRAMES;
    change(&mut config);
    let network = Network::new(1, Trace::new(false));
    // Without heartbeats, a keepalive probe can meet a peer that has closed a renewed link, and be reset.
    network.lock().conditions.keeps_arrived_bytes = true;
    let new_options = move |_: &Network, id| match poll_bytes {
        Some(bytes) => NodeOptions::new(id).poll_bytes(bytes.try_into().unwrap()),
        None => NodeOptions::new(id),
    };
    let mut pair =
        PacedPair::start(&network, &config, 1, new_options, |handle| Server::new(handle, &network));
    network.lock().set_capacity(capacity);
    pair.wait(5 * SECOND).unwrap();
    pair.check_linked().unwrap();
    for id in ENDS {
        pair.server(id).pace = STEP;
    }
    pair
}

fn stream_on_lane_0(pair: &PacedPair, sender: ReplicaId) {
    let mut server = pair.server(sender);
    server.lanes[0].produced += STREAM_FRAMES;
    server.produce(0);
}

/// The most bytes that one poll has moved.
#[derive(Default, Debug)]
struct Peaks {
    written: u64,
    read: u64,
}

/// Sends a stream, all of which is in the connection before the receiver reads.
fn measure_stream(pair: &mut PacedPair) -> Peaks {
    let mut peaks = Peaks::default();
    let written = |pair: &PacedPair| pair.server(DIALER).handle.stats().sent().written_bytes;
    let read = |pair: &PacedPair| pair.server(ACCEPTOR).handle.stats().received().bytes;
    pair.suspend(ACCEPTOR, 2 * SECOND);
    stream_on_lane_0(pair, DIALER);
    for _ in 0..8_000 {
        let (written_before, read_before) = (written(pair), read(pair));
        pair.wait(STEP.tick / 2).unwrap();
        peaks.written = peaks.written.max(written(pair) - written_before);
        peaks.read = peaks.read.max(read(pair) - read_before);
    }
    assert_eq!(pair.server(ACCEPTOR).lanes[0].received, STREAM_FRAMES);
    peaks
}

#[test]
fn a_poll_exceeds_the_limit_by_at_most_one_operation() {
    for sealed in [Policy::Required, Policy::Off] {
        for limit in [0, 1, 256 * KIB, 1024 * KIB] {
            let peaks = measure_stream(&mut linked(Some(limit), |config| {
                config.link.sealed = sealed;
                config.link.heartbeat_interval = Duration::ZERO;
            }));
            // Only the real drivers limit the size of a write in plaintext.
            assert!(sealed == Policy::Off || peaks.written <= limit + 513 * KIB, "{peaks:?} with {limit}");
            assert!(peaks.read <= limit + 132 * KIB, "{peaks:?} with {limit}, {sealed:?}");
        }
    }
}

#[test]
fn by_default_a_server_with_a_tick_gets_more() {
    let peaks = measure_stream(&mut linked(None, |_| {}));
    assert!(peaks.written > 2048 * KIB && peaks.read > 1024 * KIB, "{peaks:?}");
}

#[test]
fn a_stream_holds_up_another_link_for_only_a_few_polls() {
    for (sender, receiver) in [(DIALER, ACCEPTOR), (ACCEPTOR, DIALER)] {
        let mut pair = linked(Some(0), |config| config.link.lanes = 2);
        stream_on_lane_0(&pair, sender);
        pair.wait(5 * STEP.tick).unwrap();
        pair.server(sender).lanes[1].produced += 1;
        pair.server(sender).produce(0);
        pair.wait(20 * STEP.tick).unwrap();
        let lanes = pair.server(receiver).lanes.clone();
        assert!(lanes[0].received < STREAM_FRAMES / 2 && lanes[1].received == 1, "{lanes:?}");
    }
}

/// The pings of both ends wait behind the streams for much longer than `heartbeat_timeout`.
#[test]
fn streams_through_seldom_polls_end_no_link_and_survive_a_rotation() {
    for heartbeat_interval in [Duration::from_secs(1), Duration::ZERO] {
        let mut pair = linked(Some(0), |config| config.link.lanes = 4);
        pair.reload(ACCEPTOR, |config| config.link.heartbeat_interval = heartbeat_interval);
        for id in ENDS {
            pair.server(id).pace = Pace { tick: 100 * MILLISECOND, ..Pace::PROMPT };
            pair.server(id).produce(STREAM_FRAMES / 2);
        }
        pair.wait(6 * SECOND).unwrap();
        pair.rotate(DIALER, 0).unwrap();
        pair.wait(60 * SECOND).unwrap();
        pair.catch_up().unwrap();
    }
}

/// A link's turn comes less often than `heartbeat_timeout`, and a connection holds only a part of a record.
#[test]
fn the_wait_for_a_turn_is_not_the_peers_silence() {
    let mut pair = linked_with_capacity(25_000, Some(0), |config| config.link.lanes = 16);
    pair.server(ACCEPTOR).pace = Pace::SELDOM;
    pair.exchange(60, 10).unwrap();
    pair.catch_up().unwrap();
}
