//! Tests that `Predecessor` and `Successor` transfer live links between processes without the peer noticing.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests fail by panicking and print their seed")]

use std::assert_matches;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command as Process, Stdio};
use std::thread;

use bytes::Bytes;
use replink_frame::{Command, Flags, GenericHeader, GoodbyeReason, HEADER_SIZE, ReplicaId};
use replink_handshake::{Authenticated, Authentication, ControlMessage};
use replink_tests::children::Guard;
use replink_tests::links::{
    AUTH, Got, config_with, endpoint_with, listen, read_from, receive, shake_hands, write_to,
};
use replink_tests::random::Random;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::codec::Received;
use replink_transport::config::Policy;
use replink_transport::hand_off::{
    HandOffError, Predecessor, RefusalCode, RefusedLink, StateError, Successor, Taken,
};
use replink_transport::internals::testing::{SharedOutbound, TakeOutboundError};
use replink_transport::memory::BLOCK_SIZE;
use replink_transport::{
    Endpoint, Inbound, Link, Outbound, OwnedFrame, SendCause,
    blocking::{self, LinkEnd},
};
use socket2::SockRef;

type Parts = (Link, Inbound, Outbound);

const DISABLED: &str = "enabled = false";
const VERSION_1: &str =
    "shared_secret = \"a-secret-for-tests-32-bytes-or-more\"\nversion = 1\nmin_version = 1";

/// The endpoint of a node that hands off its links, and the endpoint of its peer.
struct Pair {
    node: Endpoint,
    peer: Endpoint,
    node_dials: bool,
}

impl Pair {
    fn new(auth: &str, link: &str, node_dials: bool) -> Self {
        Self::of(auth, auth, link, node_dials)
    }

    /// Like `new`, with separate `[cluster.auth]` settings for the node and the peer.
    fn of(node: &str, peer: &str, link: &str, node_dials: bool) -> Self {
        let (node_id, peer_id) = if node_dials { (0, 3) } else { (3, 0) };
        let (node, peer) = (endpoint_with(node_id, node, link), endpoint_with(peer_id, peer, link));
        Self { node, peer, node_dials }
    }

    /// Opens a link. Returns the node's end and the peer's end.
    fn link(&self) -> (Parts, (blocking::Sender, blocking::Receiver)) {
        let (node, peer) = self.ends();
        (parts(node, &self.node), blocking::open(peer, self.peer.outbound_limits()).unwrap())
    }

    /// Completes a handshake. Returns the node's end and the peer's end, without codecs.
    fn ends(&self) -> (Authenticated<Link>, Authenticated<Link>) {
        let (node, peer) = if self.node_dials {
            let (dialed, accepted) = shake_hands(&self.node, &self.peer);
            (dialed.unwrap(), accepted.unwrap())
        } else {
            let (dialed, accepted) = shake_hands(&self.peer, &self.node);
            (accepted.unwrap(), dialed.unwrap())
        };
        (node, peer)
    }

    fn hand_off(&self, parts: Parts) -> Parts {
        let mut taken = transfer(&self.node, &self.node, vec![parts], |results| {
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        });
        match taken.pop() {
            Some(Taken::Link { link, inbound, outbound }) if taken.is_empty() => (link, inbound, outbound),
            taken => panic!("{taken:?} where a link was expected"),
        }
    }
}

fn parts(end: Authenticated<Link>, endpoint: &Endpoint) -> Parts {
    let (link, session) = end.into_parts();
    link.stream().set_read_timeout(None).unwrap();
    link.stream().set_write_timeout(None).unwrap();
    let (receiving, sending) = session.split();
    let limits = endpoint.outbound_limits();
    (link, Inbound::new(receiving, limits.frame_size), Outbound::new(sending, limits))
}

/// Hands off `links` from `old` to `new`. Passes the predecessor's results to `check`, and returns what the
/// successor received.
fn transfer(
    old: &Endpoint,
    new: &Endpoint,
    links: Vec<Parts>,
    check: impl FnOnce(&[Result<(), HandOffError>]) + Send,
) -> Vec<Taken> {
    let (ours, theirs) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut predecessor = Predecessor::begin(&ours, old, test_deadline()).unwrap();
            let give = |(link, inbound, outbound)| predecessor.link(link, inbound, outbound);
            let results: Vec<_> = links.into_iter().map(give).collect();
            check(&results);
            predecessor.finish().unwrap();
        });
        let mut successor = Successor::begin(&theirs, test_deadline()).unwrap();
        let (node, local) = (successor.node(), old.local());
        assert_eq!((node.incarnation, node.release), (local.incarnation, local.release));
        let mut taken = Vec::new();
        while let Some(next) = successor.next(new).unwrap() {
            taken.push(next);
        }
        assert!(successor.next(new).unwrap().is_none(), "expected None again after the end");
        taken
    })
}

/// Builds frame `number` of a stream. The seed determines its length and content, and its checksum is the
/// hash of its body.
fn numbered(seed: u64, number: u64) -> (GenericHeader, Bytes) {
    let mut random = Random::new(seed ^ (number << 20));
    let len = match random.below(12) {
        0 => 0,
        1..=6 => random.between(1, 700),
        7..=9 => random.between(700, 20_000),
        10 => random.between(20_000, 100_000),
        _ => random.between(BLOCK_SIZE, BLOCK_SIZE + 100_000),
    };
    let body = random.bytes(len);
    let mut header = GenericHeader::new(replink_handshake::cluster_id("orders"), Command::PREPARE, len);
    header.checksum_body = blake3::hash(&body).as_bytes()[..16].try_into().unwrap();
    header.view = u32::try_from(number).unwrap().into();
    (header, body.into())
}

fn check_numbered(frame: &OwnedFrame, seed: u64, number: u64) {
    assert_eq!(frame.header.view.get(), u32::try_from(number).unwrap(), "lost, duplicated or reordered");
    assert_eq!(frame.header.checksum_body, blake3::hash(&frame.body).as_bytes()[..16]);
    let (header, body) = numbered(seed, number);
    assert_eq!(frame, &OwnedFrame::new(header, body));
}

/// Returns the bytes transferred, or 0 if the operation would block or the receive buffer is full.
fn moved(result: io::Result<usize>) -> usize {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::ResourceBusy) => 0,
        result => {
            let moved = result.unwrap();
            assert!(moved > 0, "the peer closed the connection");
            moved
        }
    }
}

const FRAMES: u64 = 120;
const HAND_OFFS: u32 = 10;

/// Streams frames in both directions while the node's end is handed off repeatedly at arbitrary points.
fn hand_off_under_traffic(auth: &str, sealed: Policy, node_dials: bool, seed: u64) {
    println!("seed {seed}");
    let link =
        format!("sealed = \"{}\"\nmax_frame_size = \"1MiB\"\nsend_queue_bytes = \"8MiB\"", sealed.as_str());
    let pair = Pair::new(auth, &link, node_dials);
    let (mut parts, (mut sender, mut receiver)) = pair.link();
    for flag in [Flags::SEALED, Flags::POST_QUANTUM] {
        assert_eq!(parts.1.peer().flags.contains(flag), sealed == Policy::Required);
    }
    SockRef::from(parts.0.stream()).set_send_buffer_size(16 * 1024).unwrap();
    parts.0.stream().set_nonblocking(true).unwrap();
    let has_pings = parts.1.peer().version == replink_frame::Version::V2;

    thread::scope(|scope| {
        scope.spawn(move || {
            for number in 0..FRAMES {
                if number % 10 == 0 {
                    sender.ping().unwrap();
                }
                let (header, body) = numbered(seed, number);
                sender.send(&header, body).unwrap();
            }
            sender // keep the peer's end open
        });
        let received_by_peer = scope.spawn(move || {
            let (mut number, mut echoes) = (0, 0);
            while number < FRAMES || (has_pings && echoes < FRAMES / 10) {
                match receive(&mut receiver).unwrap() {
                    Got::Frame(frame) => {
                        check_numbered(&frame, !seed, number);
                        number += 1;
                    }
                    Got::Control(ControlMessage::Pong { echo }) => {
                        assert!(echo > echoes, "pongs are out of order");
                        echoes += 1;
                    }
                    Got::Control(ControlMessage::Ping { .. }) => {}
                    got @ Got::Control(_) => panic!("{got:?}"),
                }
            }
            receiver
        });

        let mut random = Random::new(seed);
        let (mut taken, mut queued, mut hand_offs) = (0, 0, 0);
        while taken < FRAMES || queued < FRAMES || !parts.2.is_empty() || hand_offs < HAND_OFFS {
            let (link, inbound, outbound) = &mut parts;
            match random.below(5) {
                0 => {
                    moved(read_from(inbound, link));
                }
                1 => {
                    for _ in 0..random.below(20) {
                        match inbound.next().unwrap() {
                            Some(Received::Frame(frame)) => {
                                check_numbered(&frame.into_owned(), seed, taken);
                                taken += 1;
                            }
                            Some(Received::Control(ControlMessage::Ping { counter })) => {
                                outbound.pong(counter);
                            }
                            Some(Received::Control(control)) => panic!("{control:?}"),
                            None => break,
                        }
                    }
                }
                2 => {
                    inbound.find().unwrap(); // decodes an item without consuming it
                }
                3 if queued < FRAMES => {
                    let (header, body) = numbered(!seed, queued);
                    match outbound.push(&header, body) {
                        Ok(()) => queued += 1,
                        Err(full) => assert_matches!(full.cause(), SendCause::Backpressure { .. }),
                    }
                    if random.once_in(10) {
                        outbound.ping();
                    }
                }
                _ => {
                    if !outbound.is_empty() {
                        moved(write_to(outbound, link));
                    }
                    thread::yield_now();
                }
            }
            let progress = (taken + queued) * u64::from(HAND_OFFS) / (2 * FRAMES);
            if progress > u64::from(hand_offs) || (progress == u64::from(HAND_OFFS) && hand_offs < HAND_OFFS)
            {
                hand_offs += 1;
                parts = pair.hand_off(parts);
            }
        }
        received_by_peer.join().unwrap();
        assert!(parts.1.is_at_frame_boundary());
    });
}

/// An embedder with completion-based I/O may forget a buffer that is still lent. Only that link fails.
#[test]
fn link_with_a_lent_buffer_fails_without_affecting_other_links() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "", true);
        let ends: Vec<_> = (0..3).map(|_| pair.link()).collect();
        let (mut parts, _peers): (Vec<_>, Vec<_>) = ends.into_iter().unzip();
        let _memory = parts[0].1.lend();
        parts[1].2.ping();
        let _batch = parts[1].2.lend().unwrap();
        let taken = transfer(&pair.node, &pair.node, parts, |results| {
            assert_matches!(results, [Err(HandOffError::Lent), Err(HandOffError::Lent), Ok(())]);
        });
        assert_eq!(taken.len(), 1);
    });
}

#[test]
fn no_frame_is_lost_or_duplicated_across_hand_offs() {
    for seed in [1, 2] {
        for node_dials in [false, true] {
            for sealed in [Policy::Required, Policy::Off] {
                with_watchdog(move || hand_off_under_traffic(AUTH, sealed, node_dials, seed));
            }
        }
    }
}

#[test]
fn no_frame_is_lost_or_duplicated_on_version_1_and_unauthenticated_links() {
    for auth in [VERSION_1, DISABLED] {
        with_watchdog(move || hand_off_under_traffic(auth, Policy::Optional, true, 3));
        with_watchdog(move || hand_off_under_traffic(auth, Policy::Optional, false, 4));
    }
}

/// H-12: a migrating node has both authenticated and unauthenticated links.
#[test]
fn migrating_node_hands_off_unauthenticated_links() {
    with_watchdog(|| {
        let migrating = format!("{AUTH}\nmigrating = true");
        let [before, after] = [DISABLED, &migrating].map(|node| Pair::of(node, DISABLED, "", false));
        let (parts, _peer) = before.link();
        let given = |parts, old: &Pair, new: &Pair| {
            let mut taken = transfer(&old.node, &new.node, vec![parts], |results| {
                assert!(results.iter().all(Result::is_ok), "{results:?}");
            });
            match taken.pop() {
                Some(Taken::Link { link, inbound, outbound }) => (link, inbound, outbound),
                other => panic!("{other:?}"),
            }
        };
        let parts = given(parts, &before, &after);
        let parts = given(parts, &after, &after);
        assert_eq!(parts.1.peer().authentication, Authentication::Disabled);
        // A successor that is not migrating refuses the unauthenticated link.
        let authenticated = Pair::new(AUTH, "", false);
        transfer(&after.node, &authenticated.node, vec![parts], |results| {
            assert_matches!(results, [Err(HandOffError::Refused(_))]);
        });
    });
}

fn wire((header, body): &(GenericHeader, Bytes)) -> Vec<u8> {
    [&header.bytes()[..], body].concat()
}

fn next_frame(inbound: &mut Inbound) -> OwnedFrame {
    match inbound.next().unwrap() {
        Some(Received::Frame(frame)) => frame.into_owned(),
        other => panic!("{other:?} where a frame was expected"),
    }
}

fn frame_of(len: usize, number: u32) -> (GenericHeader, Bytes) {
    let body: Vec<u8> = Random::new(number.into()).bytes(len);
    let mut header = GenericHeader::new(replink_handshake::cluster_id("orders"), Command::PREPARE, len);
    header.view = number.into();
    (header, body.into())
}

/// Queues all `frames` on `outbound`, and returns the bytes that it would write.
fn written(outbound: &mut Outbound, frames: &[(GenericHeader, Bytes)]) -> Vec<u8> {
    for (header, body) in frames {
        outbound.push(header, body.clone()).unwrap();
    }
    let mut bytes = Vec::new();
    while !outbound.is_empty() {
        let mut slices = [IoSlice::new(&[]); 16];
        let count = outbound.slices(&mut slices);
        let before = bytes.len();
        slices[..count].iter().for_each(|slice| bytes.extend_from_slice(slice));
        outbound.advance(bytes.len() - before);
    }
    bytes
}

/// Cuts the incoming stream at each header and body boundary, to cover every state of an `Inbound`.
#[test]
fn buffered_input_survives_a_hand_off() {
    with_watchdog(|| {
        let frames = [frame_of(10, 1), frame_of(0, 2), frame_of(300_000, 3), frame_of(5000, 4)];
        let cuts = [
            0,
            1,
            HEADER_SIZE,
            HEADER_SIZE + 9,
            HEADER_SIZE + 10,
            2 * HEADER_SIZE + 10,
            3 * HEADER_SIZE + 10,
            3 * HEADER_SIZE + 11,
            200_000,
            3 * HEADER_SIZE + 300_009,
            3 * HEADER_SIZE + 300_010,
            4 * HEADER_SIZE + 300_011,
            4 * HEADER_SIZE + 305_009,
            4 * HEADER_SIZE + 305_010,
        ];
        // `batch` is the number of frames sealed together, which may share a record.
        for (sealed, batch) in [("off", 1), ("required", 1), ("required", 2), ("required", 4)] {
            let pair = Pair::new(AUTH, &format!("sealed = \"{sealed}\""), false);
            for (cut, decode_first) in cuts.into_iter().flat_map(|cut| [(cut, false), (cut, true)]) {
                let (node, peer) = pair.ends();
                let (link, mut inbound, outbound) = parts(node, &pair.node);
                let (_peer, _, mut sender) = parts(peer, &pair.peer);
                let bytes: Vec<u8> =
                    frames.chunks(batch).flat_map(|batch| written(&mut sender, batch)).collect();
                let mut taken = Vec::new();
                let push = |inbound: &mut Inbound, taken: &mut Vec<OwnedFrame>, mut bytes: &[u8]| {
                    loop {
                        bytes = &bytes[inbound.push(bytes)..];
                        if bytes.is_empty() {
                            return;
                        }
                        // `next` also frees buffer space when it moves a large body to its own allocation.
                        if let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                            taken.push(frame.into_owned());
                        }
                    }
                };
                push(&mut inbound, &mut taken, &bytes[..cut]);
                if decode_first {
                    // `find` decodes a frame or allocates a large body, but consumes nothing.
                    while taken.len() < 2 && cut >= 3 * HEADER_SIZE + 11 && batch < 4 {
                        taken.push(next_frame(&mut inbound));
                    }
                    inbound.find().unwrap();
                }
                let (_link, mut inbound, _) = pair.hand_off((link, inbound, outbound));
                push(&mut inbound, &mut taken, &bytes[cut..]);
                while taken.len() < frames.len() {
                    taken.push(next_frame(&mut inbound));
                }
                assert!(inbound.next().unwrap().is_none() && inbound.is_at_frame_boundary());
                for (taken, (header, body)) in taken.into_iter().zip(&frames) {
                    assert_eq!(taken, OwnedFrame::new(*header, body.clone()), "cut at {cut}");
                }
            }
        }
    });
}

#[test]
fn pending_control_frame_and_counters_survive_a_hand_off() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "", true);
        let (mut parts, (mut sender, mut receiver)) = pair.link();
        for round in 1..=3 {
            assert_eq!(sender.ping().unwrap(), Some(round));
            while parts.1.find().unwrap().is_none() {
                assert!(read_from(&mut parts.1, &parts.0).unwrap() > 0);
            }
            parts = pair.hand_off(parts);
            let Some(Received::Control(ControlMessage::Ping { counter })) = parts.1.next().unwrap() else {
                panic!("the ping is lost");
            };
            assert_eq!(counter, round);
            parts.2.pong(counter);
            assert_eq!(parts.2.ping(), Some(2 * round), "a pong and a ping each round");
            parts = pair.hand_off(parts);
            while !parts.2.is_empty() {
                write_to(&mut parts.2, &parts.0).unwrap();
            }
            let mut got = || receiver.receive().unwrap().map(|got| format!("{got:?}"));
            assert_eq!(got().unwrap(), format!("Control(Pong {{ echo: {round} }})"));
            assert_eq!(got().unwrap(), format!("Control(Ping {{ counter: {} }})", 2 * round));
        }
    });
}

/// The peer does not read, so the first queued frame is only partly written, and the successor writes the
/// rest. On a sealed link the partly written record must not be sealed again (S-4).
#[test]
fn successor_finishes_a_partly_written_frame() {
    for sealed in ["off", "required"] {
        with_watchdog(move || finishes_what_was_written_in_part(sealed));
    }
}

fn finishes_what_was_written_in_part(sealed: &str) {
    let limits = "max_frame_size = \"1MiB\"\nsend_queue_bytes = \"16MiB\"";
    let pair = Pair::new(AUTH, &format!("sealed = \"{sealed}\"\n{limits}"), true);
    let ((link, inbound, mut outbound), (_sender, mut receiver)) = pair.link();
    SockRef::from(link.stream()).set_send_buffer_size(8 * 1024).unwrap();
    link.stream().set_nonblocking(true).unwrap();
    let frames: Vec<_> = (0..40).map(|number| frame_of(90_000 + number as usize, number)).collect();
    for (header, body) in &frames {
        outbound.push(header, body.clone()).unwrap();
    }
    let total = outbound.queued_bytes();
    while let Ok(written) = write_to(&mut outbound, &link) {
        assert!(written > 0);
    }
    let waiting = (outbound.queued_frames(), outbound.queued_bytes());
    assert!(waiting.1 > 0 && waiting.1 < total, "{waiting:?} of {total}");
    assert_ne!(waiting.1 % 256, 1, "unexpected number of queued bytes");

    let (link, inbound, outbound) = pair.hand_off((link, inbound, outbound));
    if sealed == "off" {
        assert_eq!((outbound.queued_frames(), outbound.queued_bytes()), waiting);
    } else {
        // Sealed records count towards the queued bytes, but not the queued frames.
        assert!(outbound.queued_frames() < waiting.0 && outbound.queued_bytes() <= waiting.1 + 80);
    }
    // Hand off again while the same records are still queued.
    let (link, _inbound, mut outbound) = pair.hand_off((link, inbound, outbound));
    link.stream().set_nonblocking(false).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !outbound.is_empty() {
                write_to(&mut outbound, &link).unwrap();
            }
            assert_eq!(outbound.queued_frames(), 0);
        });
        for (header, body) in frames {
            assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
        }
    });
}

/// A record inherited from the predecessor is written first. It does not count as the start of the next
/// frame.
#[test]
fn frame_queued_after_an_inherited_record_can_be_withdrawn() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "sealed = \"required\"", true);
        let ((link, inbound, mut outbound), (_sender, mut receiver)) = pair.link();
        let [first, second, third] = [0, 1, 2].map(|number| frame_of(1000, number));
        outbound.push(&first.0, first.1.clone()).unwrap();
        let mut slices = [IoSlice::new(&[]); 4];
        assert!(outbound.slices(&mut slices) > 0);
        let written = link.stream().write(&slices[0][..10]).unwrap();
        outbound.advance(written);

        let (link, _inbound, outbound) = pair.hand_off((link, inbound, outbound));
        let shared = SharedOutbound::new(outbound, link, |_| {});
        let withdrawn = shared.queue_withdrawable(&second.0, second.1).unwrap();
        shared.queue(&third.0, third.1.clone()).unwrap();
        assert!(shared.withdraw(withdrawn));
        shared.flush().unwrap();
        for (header, body) in [first, third] {
            assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
        }
    });
}

/// S-4: the secret ratchets after every 1024 records. Hands off just before, at and just after that point.
#[test]
fn link_survives_a_hand_off_around_a_key_ratchet() {
    for records in [1023, 1024, 1025] {
        with_watchdog(move || {
            let pair = Pair::new(AUTH, "sealed = \"required\"", true);
            let (mut parts, (mut sender, mut receiver)) = pair.link();
            let exchange =
                |parts: &mut Parts, sender: &mut blocking::Sender, receiver: &mut blocking::Receiver| {
                    let frame = frame_of(5, 1);
                    parts.2.push(&frame.0, frame.1.clone()).unwrap();
                    while !parts.2.is_empty() {
                        write_to(&mut parts.2, &parts.0).unwrap();
                    }
                    assert_eq!(receive(receiver).unwrap().frame().body, frame.1);
                    sender.send(&frame.0, frame.1.clone()).unwrap();
                    while parts.1.next().unwrap().is_none() {
                        assert!(read_from(&mut parts.1, &parts.0).unwrap() > 0);
                    }
                };
            for _ in 0..records {
                exchange(&mut parts, &mut sender, &mut receiver);
            }
            for _ in 0..2 {
                parts = pair.hand_off(parts);
                exchange(&mut parts, &mut sender, &mut receiver);
            }
        });
    }
}

/// As in a node, another thread keeps sending on the `SharedOutbound` until it is taken for the hand-off.
#[test]
fn shared_outbound_is_taken_while_a_thread_sends() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "max_frame_size = \"1MiB\"\nsend_queue_bytes = \"16MiB\"", false);
        let ((link, inbound, outbound), (_sender, mut receiver)) = pair.link();
        link.stream().set_nonblocking(true).unwrap();
        SockRef::from(link.stream()).set_send_buffer_size(8 * 1024).unwrap();
        let shared = SharedOutbound::new(outbound, link.try_clone().unwrap(), |_| {});
        let (sent, outbound) = thread::scope(|scope| {
            let sending = scope.spawn(|| {
                for number in 0.. {
                    let (header, body) = frame_of(3000, number);
                    match shared.send(&header, body.clone()) {
                        Ok(_) => {}
                        Err(refused) if matches!(refused.cause(), SendCause::Backpressure { .. }) => {
                            return number;
                        }
                        Err(refused) => {
                            assert_eq!(refused.cause(), SendCause::HandedOff);
                            assert_eq!(refused.into_frame(), (header, body));
                            return number;
                        }
                    }
                }
                unreachable!("the peer does not read")
            });
            let outbound = loop {
                match shared.take_for_hand_off() {
                    Ok(outbound) => break outbound,
                    Err(TakeOutboundError::Busy) => thread::yield_now(),
                    Err(error) => panic!("{error}"),
                }
            };
            (sending.join().unwrap(), outbound)
        });
        assert_eq!(shared.ended(), Some(SendCause::HandedOff));
        assert_eq!(shared.flush().unwrap_err().kind(), ErrorKind::NotConnected);
        let again = shared.take_for_hand_off().unwrap_err();
        assert_eq!(again, TakeOutboundError::Ended(SendCause::HandedOff));
        assert_eq!((shared.stats().queued_frames, shared.stats().queued_bytes), (0, 0));
        drop(shared);

        let (link, inbound, mut outbound) = pair.hand_off((link, inbound, outbound));
        let (header, body) = frame_of(3000, sent);
        outbound.push(&header, body).unwrap_or_else(|full| {
            assert_matches!(full.cause(), SendCause::Backpressure { .. });
        });
        link.stream().set_nonblocking(false).unwrap();
        let (mut sender, _receiver) = blocking::resume(link, inbound, outbound).unwrap();
        thread::scope(|scope| {
            scope.spawn(move || {
                sender.flush().unwrap();
                sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
            });
            for number in 0..sent {
                let (header, body) = frame_of(3000, number);
                assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
            }
        });
    });
}

#[test]
fn a_node_hands_off_its_listener_and_every_link() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "", true);
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let waiting = std::net::TcpStream::connect(address).unwrap(); // not accepted yet
        let (ours, theirs) = UnixStream::pair().unwrap();
        let links: Vec<_> = (0..4).map(|_| pair.link()).collect();
        let (links, mut peers): (Vec<_>, Vec<_>) = links.into_iter().unzip();
        let addresses: Vec<_> = links.iter().map(|(link, ..)| link.peer_address()).collect();
        let taken = thread::scope(|scope| {
            scope.spawn(|| {
                let mut predecessor = Predecessor::begin(&ours, &pair.node, test_deadline()).unwrap();
                predecessor.listener(&listener).unwrap();
                for (link, inbound, outbound) in links {
                    predecessor.link(link, inbound, outbound).unwrap();
                }
                assert!(!predecessor.is_over());
                predecessor.finish().unwrap();
                drop(listener);
            });
            let mut successor = Successor::begin(&theirs, test_deadline()).unwrap();
            // The successor has a newer release, as after an upgrade.
            let config = config_with(AUTH, "");
            let replica = pair.node.local().replica;
            let endpoint = config.endpoint(replica, 8, successor.node().incarnation).unwrap();
            std::iter::from_fn(|| successor.next(&endpoint).unwrap()).collect::<Vec<_>>()
        });
        let mut taken = taken.into_iter();
        let Some(Taken::Listener(listener)) = taken.next() else { panic!("no listener") };
        assert_eq!(listener.accept().unwrap().1, waiting.local_addr().unwrap());
        for (taken, ((_, receiver), address)) in taken.zip(peers.iter_mut().zip(addresses)) {
            let Taken::Link { link, inbound, mut outbound } = taken else { panic!("{taken:?}") };
            assert_eq!(link.peer_address(), address);
            let flags = rustix::io::fcntl_getfd(&link).unwrap();
            assert!(flags.contains(rustix::io::FdFlags::CLOEXEC), "the descriptor is not close-on-exec");
            assert_eq!(inbound.peer().replica, pair.peer.local().replica);
            let (header, body) = frame_of(100, 1);
            outbound.push(&header, body.clone()).unwrap();
            write_to(&mut outbound, &link).unwrap();
            assert_eq!(receive(receiver).unwrap().frame(), OwnedFrame::new(header, body));
        }
    });
}

/// The environment variable that passes the path of the hand-off socket to [`successor_process`].
const SOCKET_VARIABLE: &str = "REPLINK_TEST_HAND_OFF";

/// Not a test: this is the child process of [`link_is_handed_off_to_another_process`]. It takes the link,
/// echoes three frames and closes gracefully.
#[test]
fn successor_process() {
    let Some(path) = std::env::var_os(SOCKET_VARIABLE) else { return };
    with_watchdog(move || {
        let stream = UnixStream::connect(path).unwrap();
        let mut successor = Successor::begin(&stream, test_deadline()).unwrap();
        let endpoint = config_with(AUTH, "").endpoint(ReplicaId(3), 8, successor.node().incarnation).unwrap();
        let taken = successor.next(&endpoint).unwrap();
        assert!(successor.next(&endpoint).unwrap().is_none());
        let Some(Taken::Link { link, inbound, outbound }) = taken else { panic!("{taken:?}") };
        let (mut sender, mut receiver) = blocking::resume(link, inbound, outbound).unwrap();
        for _ in 0..3 {
            let OwnedFrame { header, body, .. } = receive(&mut receiver).unwrap().frame();
            sender.send(&header, body).unwrap();
        }
        sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
        assert_matches!(receive(&mut receiver), Err(LinkEnd::Closed), "the peer closes last");
    });
}

#[test]
fn link_is_handed_off_to_another_process() {
    with_watchdog(|| {
        let pair = Pair::new(AUTH, "sealed = \"off\"", false);
        let ((link, mut inbound, mut outbound), (mut sender, mut receiver)) = pair.link();
        let frames = [frame_of(10, 1), frame_of(200_000, 2), frame_of(3000, 3)];
        let bytes: Vec<u8> = frames.iter().flat_map(wire).collect();
        let (ahead, rest) = bytes.split_at(100_000);
        inbound.push(ahead);
        let (header, body) = frame_of(70_000, 0);
        outbound.push(&header, body.clone()).unwrap();

        let folder = tempfile::tempdir().unwrap(); // private to this user
        let path = folder.path().join("hand-off");
        let listener = UnixListener::bind(&path).unwrap();
        let mut process = Process::new(std::env::current_exe().unwrap())
            .args(["--exact", "hand_off::successor_process", "--nocapture"])
            .env(SOCKET_VARIABLE, &path)
            .stdout(Stdio::null())
            .spawn_guarded()
            .unwrap();
        let (stream, _) = listener.accept().unwrap();
        let mut predecessor = Predecessor::begin(&stream, &pair.node, test_deadline()).unwrap();
        predecessor.link(link, inbound, outbound).unwrap();
        predecessor.finish().unwrap();

        assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
        sender.link().stream().write_all(rest).unwrap();
        for (header, body) in frames {
            assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
        }
        assert_matches!(receive(&mut receiver).unwrap(), Got::Control(ControlMessage::Goodbye(_)));
        assert_matches!(receive(&mut receiver), Err(LinkEnd::Left(_)));
        sender.flush().unwrap();
        drop((sender, receiver));
        assert!(process.wait().unwrap().success());
    });
}

/// A link that exceeds the successor's limits is closed, and the other links are still transferred.
#[test]
fn successor_refuses_only_the_links_that_exceed_its_limits() {
    with_watchdog(|| {
        let link = "sealed = \"off\"\nmax_frame_size = \"1MiB\"\nsend_queue_bytes = \"8MiB\"";
        let pair = Pair::new(AUTH, link, false);
        let small = endpoint_with(
            3,
            AUTH,
            "max_frame_size = \"64KiB\"\nsend_queue_bytes = \"64KiB\"\nsend_queue_frames = 4",
        );
        let (mut partial, mut partial_peer) = pair.link();
        let large = wire(&frame_of(500_000, 1));
        assert_eq!(partial.1.push(&large[..100_000]), 100_000);
        assert!(partial.1.next().unwrap().is_none());
        let (mut queued, mut queued_peer) = pair.link();
        for number in 0..3 {
            let (header, body) = frame_of(50_000, number);
            queued.2.push(&header, body).unwrap();
        }
        let (failed, mut failed_peer) = {
            let (mut parts, peer) = pair.link();
            parts.1.push(&[0; 256]);
            parts.1.next().unwrap_err();
            (parts, peer)
        };
        let (good, mut good_peer) = pair.link();
        let taken = transfer(&pair.node, &small, vec![partial, queued, failed, good], |results| {
            assert_matches!(
                results,
                [
                    Err(HandOffError::Refused(RefusalCode::STATE)),
                    Err(HandOffError::Refused(RefusalCode::STATE)),
                    Err(HandOffError::Inbound(_)),
                    Ok(())
                ]
            );
        });
        let [first, second, good] = <[_; 3]>::try_from(taken).unwrap();
        assert_matches!(first, Taken::Refused(RefusedLink::State(StateError::Frame(_))));
        assert_matches!(second, Taken::Refused(RefusedLink::State(StateError::Limit { .. })));
        for (_, receiver) in [&mut partial_peer, &mut queued_peer, &mut failed_peer] {
            receive(receiver).unwrap_err(); // the link was shut down
        }
        let Taken::Link { link, mut outbound, .. } = good else { panic!("{good:?}") };
        let (header, body) = frame_of(10, 1);
        outbound.push(&header, body.clone()).unwrap();
        write_to(&mut outbound, &link).unwrap();
        assert_eq!(receive(&mut good_peer.1).unwrap().frame(), OwnedFrame::new(header, body));
    });
}
