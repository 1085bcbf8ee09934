//! The flow control and the priorities of the message layer, on real nodes in virtual time.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::ErrorKind;
use replink_requests::internals::{CallOptions, Class, Delivery, Mode, Options, Token, Turn};
use replink_simulation::Testbed;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

const TIMEOUT: Duration = Duration::from_secs(5);

/// The one-way delays within a data centre, and between two.
const NEAR: Duration = Duration::from_micros(500);
const FAR: Duration = Duration::from_millis(25);

/// Starts a request from replica 0 to replica 1.
fn request(testbed: &mut Testbed, class: Class, mode: Mode, payload: &'static str) -> Token {
    let (options, now) =
        (CallOptions { class, mode, timeout: TIMEOUT, waits: true, notifies: None }, testbed.now());
    testbed.layer(0).request(ReplicaId(1), payload.into(), &options, now).unwrap()
}

/// Takes the next entry of replica 1, which must be a request.
fn take_request(testbed: &mut Testbed) -> (Token, Bytes) {
    match testbed.layer(1).poll_delivery() {
        Some(Delivery::Request(request, _, payload)) => (request, payload),
        other => panic!("expected a request, got {other:?}"),
    }
}

/// Sends `payload` from replica 0 until the sender has to wait.
fn fill_queue(testbed: &mut Testbed, to: u8, class: Class, payload: &Bytes, turn: &mut Turn) {
    while let Poll::Ready(sent) =
        testbed.layer(0).poll_send(ReplicaId(to), class, &mut payload.clone(), Some(turn))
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
    std::iter::from_fn(|| testbed.layer(replica).poll_delivery()).map(size).sum()
}

/// A request body that replica 0 pushes to replica 1, as fast as the layer accepts it.
struct Push {
    call: Token,
    request: Token,
    part: Bytes,
    turn: Turn,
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
        Self { call, request, part, turn: Turn::default(), left: len, read: 0, is_complete: false }
    }

    fn write(&mut self, testbed: &mut Testbed) {
        let now = testbed.now();
        loop {
            let part = (self.left > 0).then_some(&self.part);
            let Poll::Ready(written) = testbed.layer(0).poll_write(self.call, part, &mut self.turn, now)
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

    assert!(testbed.layer(1).poll_reply(push.request, &mut "stored".into(), None).is_ready());
    testbed.run(SECOND, |_| false);
    let now = testbed.now();
    assert!(
        matches!(testbed.layer(0).poll_push_reply(push.call, now), Poll::Ready(Ok(reply)) if reply == "stored")
    );
}

#[test]
fn pushed_body_stays_within_the_memory_cap() {
    push_within_the_memory_cap(16 * MIB);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn pushed_body_of_a_gibibyte_stays_within_the_memory_cap() {
    push_within_the_memory_cap(1024 * MIB);
}

#[test]
fn bulk_rate_holds_is_shared_equally_and_follows_a_reload() {
    let mut testbed = Testbed::new(3, NEAR, MIB, Options::default());
    // The second peer gets much larger messages, which must not give it a larger share.
    let payloads = [4 * KIB, 32 * KIB].map(|len| Bytes::from(vec![7; len]));
    let mut turns = [Turn::default(), Turn::default()];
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
    let turn =
        push.turn.token().filter(|&turn| turn != push.call).expect("the writer is in the queue's line");
    assert!(testbed.run(TIMEOUT, |testbed| testbed.layer(0).poll_ready().any(|ready| ready == turn)));
    let now = testbed.now();
    let written = testbed.layer(0).poll_write(push.call, None, &mut push.turn, now);
    assert!(matches!(written, Poll::Ready(Err(error)) if error.kind() == ErrorKind::Timeout));
}

#[test]
fn urgent_request_is_answered_next_while_the_ordinary_window_is_full() {
    const WINDOW: u64 = 64 * KIB as u64;
    let mut testbed =
        Testbed::new(2, NEAR, MIB, Options { receive_window: Some(WINDOW), ..Options::default() });
    let (entry, mut turn) = (Bytes::from(vec![7; KIB]), Turn::default());
    testbed.run(SECOND, |testbed| {
        fill_queue(testbed, 1, Class::Ordered, &entry, &mut turn);
        false
    });
    let (leader, follower) = (testbed.layer(0).usage(ReplicaId(1)), testbed.layer(1).usage(ReplicaId(0)));
    assert!(leader.lacks_credit && leader.outbox > 0 && follower.inbox >= WINDOW, "{leader:?} {follower:?}");

    let ordinary = request(&mut testbed, Class::Ordered, Mode::Single, "append");
    let urgent = request(&mut testbed, Class::Urgent, Mode::Single, "vote?");
    testbed.run(NEAR, |_| false);
    let (request, payload) = take_request(&mut testbed);
    assert_eq!(payload, "vote?");
    assert!(testbed.layer(1).poll_reply(request, &mut "granted".into(), None).is_ready());
    testbed.run(NEAR, |_| false);
    assert_eq!(testbed.layer(0).take_reply(urgent).unwrap().unwrap(), "granted");
    assert!(testbed.layer(0).take_reply(ordinary).is_none());
}

/// Sends bulk over a round trip of 50 ms for half a second. Returns the bytes that arrive in the last round trip.
fn bulk_per_round_trip(options: Options) -> usize {
    let mut testbed = Testbed::new(2, FAR, 16 * MIB, options);
    let (payload, mut turn) = (Bytes::from(vec![7; 64 * KIB]), Turn::default());
    let round_trip = |_| {
        let mut received = 0;
        testbed.run(2 * FAR, |testbed| {
            fill_queue(testbed, 1, Class::Bulk, &payload, &mut turn);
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
