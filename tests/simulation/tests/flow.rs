//! The flow control, the priorities and the drains of the message layer, in virtual time.
//!
//! The tests script the nodes of the scenario of messages, without faults. They show that a body of 1 GiB
//! stays within the memory cap, that peers share `bulk_rate` equally, that an urgent request passes a full
//! window, and that windows grow with the delay. They also run two layers without nodes on a path of 1
//! Gbit/s, where a request behind bulk must take at most 5 ms of virtual time.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::Class;
use replink_requests::ErrorKind;
use replink_requests::internals::{
    CallOptions, Delivery, Layer, Mode, Options, PeerLink, Phase, Stage, Token, Waiter,
};
use replink_simulation::{Pair, Testbed};
use replink_transport::mesh::{DownReason, LinkId, Loss};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

const TIMEOUT: Duration = Duration::from_secs(5);

/// The one-way delays within a data centre, and between two.
const NEAR: Duration = Duration::from_micros(500);
const FAR: Duration = Duration::from_millis(25);

fn call_options(class: Class, mode: Mode) -> CallOptions {
    CallOptions { class, mode, timeout: TIMEOUT, waits: true, notifies: None }
}

/// Starts a request from replica 0 to replica 1.
fn request(testbed: &mut Testbed, class: Class, mode: Mode, payload: &'static str) -> Token {
    let now = testbed.now();
    testbed.layer(0).request(ReplicaId(1), payload.into(), &call_options(class, mode), now).unwrap()
}

/// Takes the next entry of replica 1, which must be a request.
fn take_request(testbed: &mut Testbed) -> (Token, Bytes) {
    match testbed.layer(1).take_delivery() {
        Some(Delivery::Request(request, _, payload)) => (request, payload),
        other => panic!("expected a request, got {other:?}"),
    }
}

/// Sends `payload` from replica 0 until the sender has to wait.
fn fill_queue(testbed: &mut Testbed, to: u8, class: Class, payload: &Bytes, waiter: &mut Waiter) {
    while let Poll::Ready(sent) =
        testbed.layer(0).poll_send(ReplicaId(to), class, &mut payload.clone(), Some(waiter))
    {
        sent.unwrap();
    }
}

/// Takes all messages of a replica, and returns their size.
fn take_messages(testbed: &mut Testbed, replica: u8) -> usize {
    let size = |delivery| match delivery {
        Delivery::Message(_, payload) => payload.len(),
        other => panic!("expected a message, got {other:?}"),
    };
    std::iter::from_fn(|| testbed.layer(replica).take_delivery()).map(size).sum()
}

/// A request body that replica 0 pushes to replica 1, as fast as the layer accepts it.
struct Push {
    call: Token,
    request: Token,
    part: Bytes,
    waiter: Waiter,
    /// The bytes that are not written yet.
    left: usize,
    read: usize,
    is_complete: bool,
}

impl Push {
    fn start(testbed: &mut Testbed, len: usize) -> Self {
        let call = request(testbed, Class::Bulk, Mode::Push, "snapshot");
        assert!(testbed.run(SECOND, |testbed| testbed.layer(1).has_deliveries()));
        let (request, _) = take_request(testbed);
        testbed.layer(1).read_body(request).unwrap();
        let part = vec![7; 64 * KIB].into();
        Self { call, request, part, waiter: Waiter::default(), left: len, read: 0, is_complete: false }
    }

    fn write(&mut self, testbed: &mut Testbed) {
        let now = testbed.now();
        loop {
            let part = (self.left > 0).then_some(&self.part);
            let Poll::Ready(written) = testbed.layer(0).poll_write(self.call, part, &mut self.waiter, now)
            else {
                break;
            };
            written.unwrap();
            let Some(part) = part else { break };
            self.left -= part.len();
        }
    }

    fn read(&mut self, testbed: &mut Testbed) {
        let now = testbed.now();
        while !self.is_complete
            && let Poll::Ready(part) = testbed.layer(1).poll_read(self.request, now)
        {
            let part = part.unwrap();
            self.is_complete = part.is_none();
            self.read += part.map_or(0, |part| part.len());
        }
    }
}

/// Pushes `len` bytes to a reader that stalls now and then, and checks the memory of both ends throughout.
fn push_within_the_memory_cap(len: usize) {
    const WINDOW_MAX: usize = MIB;
    let mut testbed =
        Testbed::new(2, FAR, 8 * MIB, Options { window_max: WINDOW_MAX as u64, ..Options::default() });
    let (mut push, mut peak) = (Push::start(&mut testbed, len), 0);
    for round in 0..1_000 {
        let is_stalled = round % 3 == 2;
        testbed.run(SECOND / 4, |testbed| {
            push.write(testbed);
            let (sender, receiver) =
                (testbed.layer(0).usage(ReplicaId(1)), testbed.layer(1).usage(ReplicaId(0)));
            peak = peak.max(sender.outbox + receiver.reassembly + receiver.streams);
            if !is_stalled {
                push.read(testbed);
            }
            push.is_complete
        });
    }
    assert_eq!((push.is_complete, push.read), (true, len));
    // A stream starts with a window of 256 KiB, and one part may cross the window.
    let cap = WINDOW_MAX + 256 * KIB + 65 * KIB;
    assert!((WINDOW_MAX as u64 / 2..=cap as u64).contains(&peak), "{peak} bytes were held");

    assert!(testbed.layer(1).poll_send_reply(push.request, &mut "stored".into(), None).is_ready());
    testbed.run(SECOND, |_| false);
    let now = testbed.now();
    assert_matches!(testbed.layer(0).poll_push_result(push.call, now), Poll::Ready(Ok(reply)) if reply == "stored");
}

#[test]
fn pushed_body_stays_within_the_memory_cap() {
    push_within_the_memory_cap(16 * MIB);
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn pushed_body_of_a_gibibyte_stays_within_the_memory_cap() {
    push_within_the_memory_cap(1024 * MIB);
}

#[test]
fn bulk_rate_holds_is_shared_equally_and_follows_a_reload() {
    let mut testbed = Testbed::new(3, NEAR, MIB, Options::default());
    // The second peer gets much larger messages, which must not give it a larger share.
    let payloads = [4 * KIB, 32 * KIB].map(|len| Bytes::from(vec![7; len]));
    let mut turns = [Waiter::default(), Waiter::default()];
    let mut measure = |rate: Option<usize>, time: Duration, peers: u8| {
        testbed.set_bulk_rate(0, rate.map(|rate| rate as u64));
        let mut received = [0; 2];
        testbed.run(time, |testbed| {
            for (peer, index) in (1..=peers).zip(0..) {
                fill_queue(testbed, peer, Class::Bulk, &payloads[index], &mut turns[index]);
                received[index] += take_messages(testbed, peer);
            }
            false
        });
        received
    };
    // Frame headers count too, and each peer may be one message ahead or behind.
    let is_near =
        |bytes: usize, share: usize| (share * 9 / 10 - 32 * KIB..=share + 48 * KIB).contains(&bytes);

    let [alone, _] = measure(Some(MIB), SECOND, 1);
    assert!(is_near(alone, MIB), "a single peer got {alone} bytes");
    for rate in [MIB, MIB / 2, 2 * MIB] {
        let shares = measure(Some(rate), 2 * SECOND, 2);
        assert!(shares.iter().all(|&bytes| is_near(bytes, rate)), "{shares:?} in 2 s at {rate} per second");
    }
    let unlimited = measure(None, SECOND / 200, 2);
    assert!(unlimited.iter().all(|&bytes| bytes > MIB / 2), "{unlimited:?} in 5 ms without a limit");
}

#[test]
fn writer_that_waits_for_the_queue_is_woken_when_its_request_times_out() {
    let mut testbed = Testbed::new(2, NEAR, MIB, Options::default());
    let mut push = Push::start(&mut testbed, MIB);
    let mut others = [(); 2].map(|()| Push::start(&mut testbed, MIB));
    // The others fill the queue for far longer than the time limit.
    testbed.set_bulk_rate(0, Some(KIB as u64));
    testbed.run(SECOND, |testbed| {
        for other in &mut others {
            other.write(testbed);
        }
        false
    });
    push.write(&mut testbed);
    let token =
        push.waiter.token().filter(|&token| token != push.call).expect("the writer is in the wait queue");
    assert!(testbed.run(TIMEOUT, |testbed| testbed.layer(0).take_ready().any(|ready| ready == token)));
    let now = testbed.now();
    let written = testbed.layer(0).poll_write(push.call, None, &mut push.waiter, now);
    assert_matches!(written, Poll::Ready(Err(error)) if error.kind() == ErrorKind::Timeout);
}

#[test]
fn urgent_request_is_answered_next_while_the_ordinary_window_is_full() {
    const WINDOW: u64 = 64 * KIB as u64;
    let mut testbed =
        Testbed::new(2, NEAR, MIB, Options { receive_window: Some(WINDOW), ..Options::default() });
    let (entry, mut waiter) = (Bytes::from(vec![7; KIB]), Waiter::default());
    testbed.run(SECOND, |testbed| {
        fill_queue(testbed, 1, Class::Ordered, &entry, &mut waiter);
        false
    });
    let (leader, follower) = (testbed.layer(0).usage(ReplicaId(1)), testbed.layer(1).usage(ReplicaId(0)));
    assert!(leader.lacks_credit && leader.outbox > 0 && follower.inbox >= WINDOW, "{leader:?} {follower:?}");

    let ordinary = request(&mut testbed, Class::Ordered, Mode::Single, "append");
    let urgent = request(&mut testbed, Class::Urgent, Mode::Single, "vote?");
    testbed.run(NEAR, |_| false);
    let (request, payload) = take_request(&mut testbed);
    assert_eq!(payload, "vote?");
    assert!(testbed.layer(1).poll_send_reply(request, &mut "granted".into(), None).is_ready());
    testbed.run(NEAR, |_| false);
    assert_eq!(testbed.layer(0).take_result(urgent).unwrap().unwrap(), "granted");
    assert!(testbed.layer(0).take_result(ordinary).is_none());
}

/// Sends bulk over a round trip of 50 ms for half a second. Returns the bytes that arrive in the last round
/// trip.
fn bulk_per_round_trip(options: Options) -> usize {
    let mut testbed = Testbed::new(2, FAR, 16 * MIB, options);
    let (payload, mut waiter) = (Bytes::from(vec![7; 64 * KIB]), Waiter::default());
    let round_trip = |_| {
        let mut received = 0;
        testbed.run(2 * FAR, |testbed| {
            fill_queue(testbed, 1, Class::Bulk, &payload, &mut waiter);
            received += take_messages(testbed, 1);
            false
        });
        received
    };
    (0..10).map(round_trip).fold(0, |_, last| last)
}

#[test]
fn window_of_pieces_grows_with_the_delay_unless_it_is_fixed() {
    const FIRST_WINDOW: usize = 512 * KIB;
    let tuned = Options { window_max: 3 * MIB as u64, ..Options::default() };
    let grown = bulk_per_round_trip(tuned);
    assert!((2 * MIB..=3 * MIB + 64 * KIB).contains(&grown), "{grown} bytes with a tuned window");
    let fixed = bulk_per_round_trip(Options { bulk_in_flight: Some(FIRST_WINDOW as u64), ..tuned });
    assert!(
        (FIRST_WINDOW / 2..=FIRST_WINDOW + 64 * KIB).contains(&fixed),
        "{fixed} bytes with a fixed window"
    );
}

#[test]
fn window_of_a_stream_grows_with_the_delay() {
    let mut testbed = Testbed::new(2, FAR, 16 * MIB, Options::default());
    let mut push = Push::start(&mut testbed, 16 * MIB);
    // With its first window of 256 KiB, the stream would need 64 round trips.
    let is_complete = testbed.run(20 * 2 * FAR, |testbed| {
        push.write(testbed);
        push.read(testbed);
        push.is_complete
    });
    assert!(is_complete, "only {} bytes have arrived", push.read);
}

#[test]
fn abandoned_write_does_not_time_out_once_it_could_continue() {
    let mut testbed = Testbed::new(2, NEAR, MIB, Options::default());
    let mut push = Push::start(&mut testbed, MIB);
    // The writer first waits for credit, and then for the queue. Each time, it gives up and stays away for
    // long.
    for waits_for_credit in [true, false] {
        push.write(&mut testbed);
        assert_eq!(push.waiter.token().unwrap() == push.call, waits_for_credit);
        testbed.layer(0).cancel_send(&mut push.waiter);
        testbed.run(2 * TIMEOUT, |_| false);
        if waits_for_credit {
            let mut other = Push::start(&mut testbed, MIB);
            testbed.run(2 * NEAR, |_| false);
            other.write(&mut testbed);
        }
    }
    let is_complete = testbed.run(SECOND, |testbed| {
        push.write(testbed);
        push.read(testbed);
        push.is_complete
    });
    assert!(is_complete);
}

#[test]
fn body_does_not_time_out_while_a_slow_reader_makes_progress() {
    let mut testbed = Testbed::new(2, FAR, 16 * MIB, Options::default());
    let mut push = Push::start(&mut testbed, 16 * MIB);
    // A fast start grows the window, so that the slow reader needs longer than the time limit for a quarter
    // of it.
    assert!(testbed.run(TIMEOUT, |testbed| {
        push.write(testbed);
        push.read(testbed);
        push.read > 4 * MIB
    }));
    for _ in 0..6 {
        testbed.run(TIMEOUT / 2, |testbed| {
            push.write(testbed);
            false
        });
        let now = testbed.now();
        assert_matches!(testbed.layer(1).poll_read(push.request, now), Poll::Ready(Ok(Some(_))));
    }
    assert!(push.left > 0, "the writer has waited throughout");
}

#[test]
fn reply_to_a_body_outlasts_a_shutdown() {
    let mut testbed = Testbed::new(2, NEAR, MIB, Options::default());
    let mut push = Push::start(&mut testbed, 64 * KIB);
    assert!(testbed.run(SECOND, |testbed| {
        push.write(testbed);
        push.read(testbed);
        push.is_complete
    }));
    let now = testbed.now();
    testbed.layer(0).shutdown(now + TIMEOUT, now);
    assert!(testbed.layer(1).poll_send_reply(push.request, &mut "stored".into(), None).is_ready());
    assert!(testbed.run(TIMEOUT, |testbed| testbed.layer(0).phase() == Phase::Stopped));
    // `BodySender::finish` ends the body again before it takes the reply.
    push.write(&mut testbed);
    let reply = testbed.layer(0).poll_push_result(push.call, now);
    assert_matches!(reply, Poll::Ready(Ok(reply)) if reply == "stored");
}

/// The one-way delay within a rack.
const RACK: Duration = Duration::from_micros(50);

/// Returns a pair whose sessions have started.
fn connected(lanes: u16, options: Options) -> Pair {
    let mut pair = Pair::new(lanes, RACK, options);
    pair.run(SECOND, |_| false);
    pair
}

/// Starts a request to the other replica of a pair.
fn call(pair: &mut Pair, from: u8, class: Class, payload: Bytes) -> Token {
    let now = pair.now();
    pair.layer(from).request(ReplicaId(1 - from), payload, &call_options(class, Mode::Single), now).unwrap()
}

/// Answers a layer's requests with `reply`, and returns the size of its messages.
fn serve(layer: &mut Layer, reply: &Bytes) -> usize {
    let mut received = 0;
    while let Some(delivery) = layer.take_delivery() {
        match delivery {
            Delivery::Request(request, ..) => {
                assert!(layer.poll_send_reply(request, &mut reply.clone(), None).is_ready());
            }
            Delivery::Message(_, payload) => received += payload.len(),
            Delivery::Up(_) => {}
            Delivery::Down(_) => panic!("items were lost"),
        }
    }
    received
}

/// Sends bulk from replica 0 without a break, and one small request after another. Returns the time that the
/// slowest of those took, and the bytes of bulk per second.
fn requests_behind_bulk(pair: &mut Pair, count: usize) -> (Duration, u128) {
    let (bulk, start) = (Bytes::from(vec![7; 256 * KIB]), pair.now());
    let (mut slowest, mut received) = (Duration::ZERO, 0);
    for _ in 0..count {
        let (sent, request) = (pair.now(), call(pair, 0, Class::Ordered, "ping".into()));
        assert!(pair.run(SECOND, |pair| {
            while pair.layer(0).try_send(ReplicaId(1), Class::Bulk, bulk.clone()).is_ok() {}
            received += serve(pair.layer(1), &Bytes::new());
            pair.layer(0).take_result(request).map(Result::unwrap).is_some()
        }));
        slowest = slowest.max(pair.now() - sent);
    }
    (slowest, received as u128 * 1_000_000 / (pair.now() - start).as_micros())
}

/// Checks that bulk fills the path, and that a request waits for no more than the first window of pieces.
#[track_caller]
fn assert_bulk_delays_little(pair: &mut Pair) {
    let (slowest, rate) = requests_behind_bulk(pair, 40);
    assert!(slowest <= 5 * MILLISECOND && rate > 115_000_000, "{slowest:?} beside {rate} bytes per second");
}

#[test]
fn request_behind_bulk_stays_fast_if_the_first_round_trips_were_slow() {
    let mut pair = Pair::new(1, RACK, Options::default());
    pair.stall(0, 3 * MILLISECOND);
    pair.run(3 * MILLISECOND, |_| false);
    pair.stall(0, 3 * MILLISECOND);
    requests_behind_bulk(&mut pair, 10);
    assert_bulk_delays_little(&mut pair);
}

#[test]
fn request_behind_bulk_stays_fast_after_renewals() {
    let mut pair = connected(1, Options::default());
    for _ in 0..3 {
        assert_bulk_delays_little(&mut pair);
        pair.renew(0);
    }
}

#[test]
fn request_behind_bulk_stays_as_fast_after_the_receiver_has_stalled() {
    let mut pair = Pair::new(1, NEAR * 3 / 2, Options::default());
    pair.run(SECOND, |_| false);
    let (before, _) = requests_behind_bulk(&mut pair, 20);
    for stall in [5, 8, 20] {
        pair.stall(1, stall * MILLISECOND);
        requests_behind_bulk(&mut pair, 2);
        let (after, _) = requests_behind_bulk(&mut pair, 20);
        assert!(after <= before, "{before:?} before a stall of {stall} ms, and {after:?} after it");
    }
}

#[test]
fn bulk_fills_a_long_path_before_and_after_a_renewal() {
    let mut pair = Pair::new(1, FAR, Options::default());
    for _ in 0..2 {
        requests_behind_bulk(&mut pair, 16);
        let (_, rate) = requests_behind_bulk(&mut pair, 4);
        assert!(rate > 115_000_000, "{rate} bytes per second");
        pair.renew(0);
    }
}

#[test]
fn lanes_share_the_bulk_rate() {
    let mut pair = connected(2, Options::default());
    pair.set_bulk_rate(2 * MIB as u64);
    // Bulk messages use lane 1, and the large replies to ordinary requests lane 0.
    let payload = Bytes::from(vec![7; 128 * KIB]);
    let requests: Vec<_> = (0..32).map(|_| call(&mut pair, 1, Class::Ordered, Bytes::new())).collect();
    (0..32).for_each(|_| pair.layer(0).try_send(ReplicaId(1), Class::Bulk, payload.clone()).unwrap());
    pair.run(SECOND, |pair| {
        serve(pair.layer(0), &payload);
        false
    });
    let messages = serve(pair.layer(1), &payload) / payload.len();
    let replies = requests.into_iter().filter_map(|request| pair.layer(1).take_result(request)).count();
    assert!([messages, replies].iter().all(|count| (6..=9).contains(count)), "{messages} and {replies}");
}

#[test]
fn idle_time_pays_for_a_frame_that_has_overdrawn_the_bulk_rate() {
    let mut pair = connected(1, Options::default());
    pair.set_bulk_rate(4 * KIB as u64);
    let mut time_for_bulk = |len, idle| {
        pair.run(idle, |_| false);
        let start = pair.now();
        pair.layer(0).try_send(ReplicaId(1), Class::Bulk, vec![7; len].into()).unwrap();
        assert!(pair.run(60 * SECOND, |pair| serve(pair.layer(1), &Bytes::new()) > 0));
        (pair.now() - start).as_secs()
    };
    // Each piece is worth 16 s. More idle time than that earns nothing.
    assert_eq!(time_for_bulk(64 * KIB, Duration::ZERO), 0);
    assert_eq!(time_for_bulk(64 * KIB, 10 * SECOND), 6);
    assert_eq!(time_for_bulk(128 * KIB, 100 * SECOND), 16);
}

#[test]
fn end_of_the_peers_main_lane_is_reported_at_both_ends() {
    let mut pair = Pair::new(2, RACK, Options::default());
    // Replica 1 is the second shard of its node, and replica 0 has only one.
    pair.restart_on_lane(1, 1);
    pair.run(SECOND, |_| false);
    pair.layer(1).try_send(ReplicaId(0), Class::Ordered, "lost".into()).unwrap();
    for replica in [0, 1] {
        serve(pair.layer(replica), &Bytes::new());
        pair.end_link(replica, 1, DownReason::Lost(Loss::Reset));
        assert_matches!(pair.layer(replica).take_delivery(), Some(Delivery::Down(_)), "replica {replica}");
    }
}

#[test]
fn peer_that_has_sent_nothing_has_confirmed_nothing() {
    let (mut pair, grace) = (Pair::new(1, RACK, Options::default()), 3 * SECOND);
    let now = pair.now();
    pair.stall(1, 2 * grace);
    pair.layer(0).try_send(ReplicaId(1), Class::Ordered, "entry".into()).unwrap();
    pair.layer(0).shutdown(now + grace, now);
    assert!(pair.run(2 * grace, |pair| pair.layer(0).phase() == Phase::Closing));
    assert_eq!(pair.layer(0).usage(ReplicaId(1)).outbox, 0, "the link has taken the message");
    assert_eq!(pair.layer(0).undelivered().collect::<Vec<_>>(), [(ReplicaId(1), 1)]);
    assert!(pair.now() >= now + grace);
}

#[test]
fn body_waits_for_a_peer_that_is_slow_to_send_its_first_status() {
    let mut pair = Pair::new(1, RACK, Options::default());
    pair.stall(1, 3 * SECOND);
    // One request starts before the wait for the status is over, and one after it.
    let calls = [(); 2].map(|()| {
        let (options, now) = (call_options(Class::Ordered, Mode::Push), pair.now());
        let call = pair.layer(0).request(ReplicaId(1), "snapshot".into(), &options, now).unwrap();
        pair.run(2 * SECOND, |_| false);
        call
    });
    assert!(calls.into_iter().all(|call| matches!(pair.layer(0).poll_accepted(call), Poll::Ready(Ok(())))));
    assert_eq!(pair.layer(1).usage(ReplicaId(0)).entries, 2);
}

#[test]
fn hand_off_counts_unconfirmed_items_unless_the_successor_can_report_their_loss() {
    for is_main_lane_up in [true, false] {
        let mut pair = connected(2, Options::default());
        pair.stall(1, SECOND);
        pair.layer(0).try_send(ReplicaId(1), Class::Bulk, "entry".into()).unwrap();
        pair.run(MILLISECOND, |_| false);
        if !is_main_lane_up {
            pair.end_link(0, 0, DownReason::Lost(Loss::Reset));
        }
        let undelivered: u64 =
            pair.hand_off(0, Options::default()).undelivered().map(|(_, items)| items).sum();
        assert_eq!(undelivered, u64::from(!is_main_lane_up));
        assert_eq!(pair.layer(0).is_up(ReplicaId(1)), is_main_lane_up);
    }
}

#[test]
fn successor_discards_the_pieces_of_an_item_that_is_sent_again_whole() {
    let options = Options { bulk_in_flight: Some(1), ..Options::default() };
    let mut pair = connected(1, options);
    let request = call(&mut pair, 0, Class::Bulk, vec![7; 256 * KIB].into());
    pair.run(Duration::ZERO, |_| false);
    // The first piece reaches a successor that pauses at once, and therefore gets only plain frames.
    pair.hand_off(1, options);
    let now = pair.now();
    pair.layer(1).pause(now + TIMEOUT, now);
    assert!(pair.run(SECOND, |pair| pair.layer(1).usage(ReplicaId(0)).reassembly > 0));
    assert!(pair.run(SECOND, |pair| {
        serve(pair.layer(1), &"stored".into());
        pair.layer(0).take_result(request).map(Result::unwrap).is_some()
    }));
    assert_eq!(pair.layer(1).usage(ReplicaId(0)).reassembly, 0);
}

/// Takes the inbox of a layer. `+` and `-` stand for the link events, and a message for itself.
fn inbox_text(layer: &mut Layer) -> String {
    let text = |delivery| match delivery {
        Delivery::Up(_) => "+".to_owned(),
        Delivery::Down(_) => "-".to_owned(),
        Delivery::Message(_, payload) | Delivery::Request(_, _, payload) => {
            String::from_utf8_lossy_owned(payload.into())
        }
    };
    std::iter::from_fn(|| layer.take_delivery()).map(text).collect()
}

#[test]
fn items_on_a_second_lane_arrive_between_reports_while_the_main_lane_stays_down() {
    let mut pair = Pair::new(2, RACK, Options::default());
    pair.restart_on_lane(1, 1);
    pair.run(SECOND, |_| false);
    pair.end_link(0, 0, DownReason::Lost(Loss::Reset));
    assert_eq!(inbox_text(pair.layer(0)), "+-");

    pair.layer(1).try_send(ReplicaId(0), Class::Urgent, "a".into()).unwrap();
    pair.run(300 * MILLISECOND, |_| false);
    assert_eq!(inbox_text(pair.layer(0)), "+a-");

    pair.layer(1).try_send(ReplicaId(0), Class::Ordered, "b".into()).unwrap();
    pair.run(10 * MILLISECOND, |_| false);
    pair.end_link(0, 1, DownReason::Lost(Loss::Reset));
    assert_eq!(inbox_text(pair.layer(0)), "+b-");
}

#[test]
fn lane_that_fails_before_its_first_status_reports_the_gap() {
    // Lane 0 shows that the receiver finds the gap by itself, because the sender announces none there.
    for (sending_lane, receiving_lane) in [(1, 0), (0, 1)] {
        let mut pair = Pair::new(2, RACK, Options::default());
        pair.restart_on_lane(0, receiving_lane);
        pair.restart_on_lane(1, sending_lane);
        pair.layer(1).try_send(ReplicaId(0), Class::Ordered, "lost".into()).unwrap();
        pair.reconnect(sending_lane);
        pair.layer(1).try_send(ReplicaId(0), Class::Ordered, "next".into()).unwrap();
        pair.run(SECOND, |_| false);
        assert_eq!(inbox_text(pair.layer(0)), "+-+next");
    }
}

/// M-62: the peer has had its `PeerDown` before it sent the message, and the end of the bulk lane tells it
/// nothing, because the message is confirmed.
#[test]
fn bulk_that_is_discarded_while_the_main_lane_is_down_is_reported_to_its_sender() {
    let mut pair = Pair::new(2, RACK, Options::default());
    pair.run(SECOND, |_| false);
    pair.reconnect_unseen_by(1, 0);
    assert_eq!([0, 1].map(|replica| inbox_text(pair.layer(replica))), ["+-+", "+-"]);

    // Taking the first message frees so much credit that a status confirms both.
    for len in [4 * MIB, 1] {
        pair.layer(0).try_send(ReplicaId(1), Class::Bulk, vec![7; len].into()).unwrap();
    }
    pair.run(SECOND, |_| false);
    assert_matches!(pair.layer(1).take_delivery(), Some(Delivery::Message(..)));
    pair.run(SECOND, |_| false);

    assert_eq!(pair.layer(1).disconnect(ReplicaId(0)).len(), 1, "only the bulk lane has a link");
    pair.reconnect(1);
    pair.finish_reconnect(1);
    pair.run(SECOND, |_| false);
    assert_eq!([0, 1].map(|replica| inbox_text(pair.layer(replica))), ["-+", "+"]);
}

/// M-61: the node may have decided on the renewal before the call.
#[test]
fn a_disconnected_session_ignores_the_link_that_renews_it_and_asks_for_its_end() {
    let mut pair = Pair::new(1, RACK, Options::default());
    pair.run(SECOND, |_| false);
    let [old] = pair.layer(1).disconnect(ReplicaId(0))[..] else { panic!("the peer has one link") };
    pair.renew(0);
    pair.layer(0).try_send(ReplicaId(1), Class::Ordered, "stale".into()).unwrap();
    pair.run(SECOND, |_| false);
    let replacement = PeerLink { peer: ReplicaId(0), lane: 0, link: LinkId(old.0 + 1) };
    assert!(pair.layer(1).is_disconnected(replacement));

    pair.reconnect(0);
    pair.layer(0).try_send(ReplicaId(1), Class::Ordered, "new".into()).unwrap();
    pair.run(SECOND, |_| false);
    assert_eq!([0, 1].map(|replica| inbox_text(pair.layer(replica))), ["+-+", "+-+new"]);
}

/// A peer may ignore the flag *pausing*, so the predecessor must stop reading to finish.
#[test]
fn pause_answers_a_peer_that_never_holds_its_requests_back() {
    let mut pair = connected(1, Options::default());
    pair.hide_pausing_flag();
    let start = pair.now();
    let mut open = std::collections::VecDeque::new();
    for tick in 0.. {
        let now = pair.now();
        assert!(now < start + 500 * MILLISECOND, "the pause has not ended");
        call(&mut pair, 0, Class::Ordered, Bytes::new());
        let follower = pair.layer(1);
        if tick == 10 {
            follower.pause(now + 100 * SECOND, now);
        }
        while let Some(delivery) = follower.take_delivery() {
            if let Delivery::Request(request, ..) = delivery {
                open.push_back((now + 20 * MILLISECOND, request));
            }
        }
        if follower.phase() == Phase::Paused {
            break;
        }
        while let Some((_, request)) = open.pop_front_if(|(stored_at, _)| *stored_at <= now) {
            follower.send_reply(request, Bytes::new()).unwrap();
        }
        pair.run(5 * MILLISECOND, |_| false);
    }
    assert_eq!(open, []);
}

#[test]
fn hand_off_aborts_a_stream_although_the_bulk_rate_is_used_up() {
    let mut pair = connected(1, Options::default());
    pair.set_bulk_rate(4 * KIB as u64);
    inbox_text(pair.layer(1));
    pair.layer(1).try_send(ReplicaId(0), Class::Bulk, vec![7; 64 * KIB].into()).unwrap();
    let now = pair.now();
    let options = call_options(Class::Ordered, Mode::Stream);
    let call = pair.layer(0).request(ReplicaId(1), Bytes::new(), &options, now).unwrap();
    pair.run(100 * MILLISECOND, |_| false);
    let Some(Delivery::Request(request, ..)) = pair.layer(1).take_delivery() else { panic!("no request") };
    pair.layer(1).stream_reply(request).unwrap();

    pair.hand_off(1, Options::default());
    pair.run(100 * MILLISECOND, |_| false);
    let now = pair.now();
    assert_matches!(pair.layer(0).poll_read(call, now), Poll::Ready(Err(_)));
}

/// M-58: the pong is behind a frame that takes longer than the patience.
#[test]
fn pause_waits_for_a_peer_whose_large_frame_is_still_arriving() {
    let begin_transfer = || {
        let mut testbed = Testbed::new(2, FAR, 64 * KIB, Options::default());
        testbed.layer(0).try_send(ReplicaId(1), Class::Ordered, vec![7; 4 * MIB].into()).unwrap();
        testbed
    };
    let mut testbed = begin_transfer();
    let start = testbed.now();
    assert!(testbed.run(TIMEOUT, |testbed| testbed.layer(1).has_deliveries()));
    // The transfer ends after the half of the grace period that a stalled peer gets.
    let grace = (testbed.now() - start) * 3 / 2;

    let mut testbed = begin_transfer();
    let now = testbed.now();
    testbed.layer(1).pause(now + grace, now);
    assert!(testbed.run(grace, |testbed| testbed.layer(1).phase() == Phase::Paused));
    assert_eq!(take_messages(&mut testbed, 1), 4 * MIB);
}

/// Queues `count` messages of `len` bytes from replica 0 to replica 1.
fn send_burst(layer: &mut Layer, class: Class, count: usize, len: usize) {
    let payload = Bytes::from(vec![7; len]);
    (0..count).for_each(|_| layer.try_send(ReplicaId(1), class, payload.clone()).unwrap());
}

/// M-58: the ping is behind bytes that take longer than the patience, and the peer has no reason to send
/// anything.
#[test]
fn drain_waits_for_a_peer_that_is_taking_its_bytes() {
    type BeginDrain = fn(&mut Layer, Instant, Instant);
    let drains: [(BeginDrain, Phase); 2] = [(Layer::pause, Phase::Paused), (Layer::shutdown, Phase::Stopped)];
    for (count, len) in [(1, MIB), (128, 8 * KIB)] {
        let begin_transfer = || {
            let mut testbed = Testbed::new(2, FAR, 16 * KIB, Options::default());
            send_burst(testbed.layer(0), Class::Ordered, count, len);
            testbed.run(MILLISECOND, |_| false);
            testbed
        };
        let mut testbed = begin_transfer();
        let start = testbed.now();
        assert!(testbed.run(60 * SECOND, |testbed| testbed.layer(1).usage(ReplicaId(0)).inbox >= MIB as u64));
        // The transfer ends after the half of the grace period that a stalled peer gets.
        let grace = (testbed.now() - start) * 3 / 2;

        for (begin_drain, end) in drains {
            let mut testbed = begin_transfer();
            let now = testbed.now();
            begin_drain(testbed.layer(0), now + grace, now);
            assert!(testbed.run(grace, |testbed| testbed.layer(0).phase() == end));
            assert_eq!(testbed.layer(0).undelivered().next(), None, "{count} messages, {end:?}");
            assert!(testbed.layer(1).usage(ReplicaId(0)).inbox >= MIB as u64);
        }
    }
}

/// M-58: a pair's links hide their progress, as a proxy with large buffers does. Only the peer's credit shows
/// it, at long intervals. With two lanes, the ping of the idle one waits behind the other's bulk.
#[test]
fn pause_waits_for_a_peer_whose_progress_shows_only_now_and_then() {
    let setups = [(1, Class::Ordered, 2), (1, Class::Ordered, 8), (1, Class::Bulk, 8), (2, Class::Bulk, 8)];
    for (lanes, class, window_mib) in setups {
        let mut pair =
            connected(lanes, Options { receive_window: Some(window_mib << 20), ..Options::default() });
        pair.set_bandwidth(1_000_000);
        send_burst(pair.layer(0), class, 800, 8 * KIB);
        pair.run(MILLISECOND, |_| false);
        let now = pair.now();
        pair.layer(0).pause(now + 10 * SECOND, now);
        let mut received = 0;
        assert!(pair.run(10 * SECOND, |pair| {
            received += serve(pair.layer(1), &Bytes::new());
            pair.layer(0).phase() == Phase::Paused
        }));
        assert_eq!(received, 800 * 8 * KIB, "{class:?} on {lanes} lanes");
        assert_eq!(pair.hand_off(0, Options::default()).undelivered().next(), None);
    }
}

/// M-58: the host of a frozen peer acknowledges what fits in its buffer, but those bytes are behind the ping.
#[test]
fn heartbeats_to_a_frozen_peer_do_not_prolong_a_pause() {
    let mut testbed = Testbed::new(2, FAR, MIB, Options::default());
    let start = testbed.now();
    testbed.layer(1).pause(start, start); // It reads nothing from now on.
    testbed.run(100 * MILLISECOND, |_| false);
    let start = testbed.now();
    testbed.layer(0).try_send(ReplicaId(1), Class::Urgent, "heartbeat".into()).unwrap();
    testbed.layer(0).pause(start + 2 * SECOND, start);
    while !testbed.run(10 * MILLISECOND, |testbed| testbed.layer(0).phase() == Phase::Paused) {
        testbed.layer(0).try_send(ReplicaId(1), Class::Urgent, "heartbeat".into()).unwrap();
    }
    assert_eq!(testbed.now() - start, SECOND);
}

/// M-29: the peer confirms the items from before the pause, and freezes too late to count as stalled.
#[test]
fn hand_off_counts_the_items_in_the_link_to_a_slow_peer_that_has_fallen_silent() {
    let mut pair = connected(1, Options::default());
    pair.set_bandwidth(1_000_000);
    send_burst(pair.layer(0), Class::Ordered, 500, 8 * KIB);
    let now = pair.now();
    pair.layer(0).pause(now + 6 * SECOND, now);
    assert!(pair.run(6 * SECOND, |pair| {
        serve(pair.layer(1), &Bytes::new());
        pair.layer(0).phase() == Phase::Pausing(Stage::Quiet)
    }));
    pair.stall(1, 60 * SECOND);
    send_burst(pair.layer(0), Class::Ordered, 10, KIB);
    assert!(pair.run(6 * SECOND, |pair| pair.layer(0).phase() == Phase::Paused));
    assert_eq!(pair.hand_off(0, Options::default()).undelivered().next(), Some((ReplicaId(1), 10)));
}

/// A payload that shared the buffer of its pack would keep its neighbours' memory for as long as the
/// application keeps it.
#[test]
fn message_above_four_kibibytes_has_a_buffer_of_its_own() {
    let mut pair = connected(1, Options::default());
    inbox_text(pair.layer(1));
    for len in [4 * KIB + 1, 5 * KIB, 16 * KIB - 1] {
        send_burst(pair.layer(0), Class::Ordered, 24, len);
        pair.run(SECOND, |_| false);
        let layer = pair.layer(1);
        let mut kept = Vec::new();
        while let Some(Delivery::Message(_, payload)) = layer.take_delivery() {
            kept.push(payload);
            if let Some(mut run) = layer.begin_run() {
                kept.push(run.take_message());
                layer.end_run(run);
            }
        }
        assert_eq!(kept.len(), 24);
        for payload in kept {
            assert_eq!(payload, vec![7; len]);
            assert_eq!(payload.try_into_mut().ok().map(|payload| payload.capacity()), Some(len));
        }
    }
}

/// M-55: the grace period is too short to empty a full queue in each stage.
#[test]
fn pause_on_a_saturated_link_accepts_only_what_it_can_pass_on() {
    let mut pair = connected(1, Options { receive_window: Some(2 << 20), ..Options::default() });
    pair.set_bandwidth(4_000_000);
    let payload = Bytes::from(vec![7; 8 * KIB]);
    let saturate = |pair: &mut Pair| {
        while pair.layer(0).try_send(ReplicaId(1), Class::Ordered, payload.clone()).is_ok() {}
        serve(pair.layer(1), &Bytes::new());
        pair.layer(0).phase() == Phase::Paused
    };
    pair.run(SECOND, saturate);
    let now = pair.now();
    pair.layer(0).pause_for_hand_off(now + 5 * SECOND, now);
    assert!(pair.run(5 * SECOND, saturate));
    assert_eq!(pair.layer(0).usage(ReplicaId(1)).outbox, 0);
}

/// Hands off while `senders` tasks send without a break to a peer that takes one message in each `read_time`.
/// Returns the size of the accepted messages that are still queued at the end of the pause.
///
/// The tasks run in reverse order if `is_reversed`. Their items are then accepted before those of earlier
/// senders.
fn queued_after_pause(class: Class, senders: usize, read_time: Duration, is_reversed: bool) -> u64 {
    let mut pair = connected(1, Options::default());
    inbox_text(pair.layer(1));
    let payload = Bytes::from(vec![7; 16_000]);
    let mut waiters: Vec<_> = (0..senders).map(|_| Waiter::default()).collect();
    let mut tick = |pair: &mut Pair| {
        pair.layer(1).take_delivery();
        if is_reversed {
            waiters.reverse();
        }
        pair.run(read_time, |pair| {
            for waiter in &mut waiters {
                let layer = pair.layer(0);
                while let Poll::Ready(Ok(())) =
                    layer.poll_send(ReplicaId(1), class, &mut payload.clone(), Some(waiter))
                {}
            }
            pair.layer(0).phase() == Phase::Paused
        })
    };
    for _ in 0..5 {
        tick(&mut pair);
    }
    let now = pair.now();
    pair.layer(0).pause_for_hand_off(now + 100 * SECOND, now);
    while !tick(&mut pair) {
        assert!(pair.now() < now + 100 * SECOND, "the pause has not ended");
    }
    // A paused layer still sends, but learns of no further credit.
    pair.run(SECOND, |_| false);
    pair.layer(0).usage(ReplicaId(1)).outbox
}

/// M-55: a waiting sender is admitted only against the credit that is left after the items before it have
/// been sent.
#[test]
fn pause_admits_waiting_senders_only_within_the_credit_of_a_slow_reader() {
    let mut lossy = Vec::new();
    for class in [Class::Urgent, Class::Ordered] {
        for senders in [1, 4, 40] {
            for read_time in [MILLISECOND, 20 * MILLISECOND] {
                for is_reversed in [false, true] {
                    if queued_after_pause(class, senders, read_time, is_reversed) > 0 {
                        lossy.push((class, senders, read_time, is_reversed));
                    }
                }
            }
        }
    }
    assert_eq!(lossy, []);
}

/// M-63: a sender that has not returned holds up the gap, which is the only item left.
#[test]
fn hand_off_reports_a_gap_that_is_still_queued() {
    let options = Options { receive_window: Some(64 * KIB as u64), ..Options::default() };
    let mut testbed = Testbed::new(2, NEAR, MIB, options);
    let leave_behind = |testbed: &mut Testbed, len| {
        let (now, options) = (testbed.now(), call_options(Class::Ordered, Mode::Single));
        let call = testbed.layer(0).request(ReplicaId(1), vec![0; len].into(), &options, now).unwrap();
        testbed.layer(0).leave_behind(call);
    };
    (0..31).for_each(|_| leave_behind(&mut testbed, 128 * KIB));
    fill_queue(&mut testbed, 1, Class::Ordered, &Bytes::new(), &mut Waiter::default());
    leave_behind(&mut testbed, 512 * KIB);
    testbed.run(500 * MILLISECOND, |testbed| {
        while let Some(delivery) = testbed.layer(1).take_delivery() {
            assert_matches!(delivery, Delivery::Request(..));
        }
        false
    });

    let now = testbed.now();
    testbed.layer(0).pause(now, now);
    assert!(testbed.run(SECOND, |testbed| testbed.layer(0).phase() == Phase::Paused));
    let now = testbed.now();
    assert!(testbed.layer(0).begin_hand_off(now));
    testbed.export_links(0);
    let is_down = |testbed: &mut Testbed| matches!(testbed.layer(1).take_delivery(), Some(Delivery::Down(_)));
    assert!(testbed.run(100 * MILLISECOND, is_down));
    assert!(testbed.layer(0).undelivered().eq([(ReplicaId(1), 1)]));
}

/// Starts a request for a quorum from replica 0, which begins with `number`.
fn call_for_quorum(pair: &mut Pair, number: u8) -> Token {
    let (now, notifies) = (pair.now(), Some(pair.layer(0).group_token()));
    let options = CallOptions { notifies, ..call_options(Class::Ordered, Mode::Single) };
    pair.layer(0).request(ReplicaId(1), vec![number; 128 * KIB].into(), &options, now).unwrap()
}

/// Lets replica 1 take its inbox for a second. Returns each request's number, and `None` for a `Down`.
fn take_numbers(pair: &mut Pair) -> Vec<Option<u8>> {
    let mut taken = Vec::new();
    pair.run(SECOND, |pair| {
        while let Some(delivery) = pair.layer(1).take_delivery() {
            match delivery {
                Delivery::Request(_, _, payload) => taken.push(Some(payload[0])),
                Delivery::Down(_) => taken.push(None),
                Delivery::Up(_) | Delivery::Message(..) => {}
            }
        }
        false
    });
    taken
}

/// Makes `count` requests for a quorum while replica 1 takes nothing, and then has it restart its session.
/// Returns what it gets of those, of one request that is not for a quorum, and of a later one.
fn requests_across_a_restart(count: u8) -> Vec<Option<u8>> {
    let mut pair = connected(2, Options { receive_window: Some(64 * KIB as u64), ..Options::default() });
    let calls: Vec<_> = (0..count).map(|number| call_for_quorum(&mut pair, number)).collect();
    let single = call(&mut pair, 0, Class::Ordered, vec![u8::MAX].into());
    pair.layer(1).try_send(ReplicaId(0), Class::Bulk, "lost with its lane".into()).unwrap();
    pair.run(Duration::ZERO, |_| false);
    pair.reconnect(1);
    pair.run(100 * MILLISECOND, |_| false);
    for call in calls {
        let error = pair.layer(0).take_result(call).unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PeerDown);
    }
    assert!(!pair.layer(0).take_result(single).unwrap().unwrap_err().may_have_arrived());

    let mut taken = take_numbers(&mut pair);
    call_for_quorum(&mut pair, count);
    taken.extend(take_numbers(&mut pair));
    taken
}

/// M-64: the peer's report precedes the requests that were accepted, so it does not cover those behind them.
#[test]
fn requests_for_a_quorum_that_wait_at_a_restart_still_arrive() {
    let numbers: Vec<_> = requests_across_a_restart(8).into_iter().flatten().collect();
    assert_eq!(numbers, Vec::from_iter(0..=8));
}

#[test]
fn requests_for_a_quorum_that_a_restart_skips_are_reported_in_their_place() {
    let taken = requests_across_a_restart(40);
    assert!(taken.ends_with(&[None, Some(40)]), "{taken:?}");
}
