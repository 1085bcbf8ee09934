//! Tests of `Outbound`, the sending codec. It must write the queued frames in order however short the
//! socket's writes are, and the queue must respect its limits.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;
use replink_frame::{Command, CommandClass, FrameError, GenericHeader, GoodbyeReason};
use replink_handshake::ControlMessage;
use replink_tests::frames::{Ends, LARGE_LIMITS, LINK_KINDS, LinkKind, body_len, frame, plain, wire};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::codec::{OutboundLimits, Received};
use replink_transport::{Inbound, Outbound, SendCause};

/// Returns the queued bytes without consuming them.
fn waiting(outbound: &mut Outbound) -> Vec<u8> {
    let Some(batch) = outbound.lend() else { return Vec::new() };
    let bytes = batch.iter().collect::<Vec<_>>().concat();
    assert!(outbound.lend().is_none(), "only one batch can be lent at a time");
    outbound.take_back(batch, 0);
    bytes
}

fn joined(slices: &[IoSlice<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for slice in slices {
        bytes.extend_from_slice(slice);
    }
    bytes
}

/// A reference model of [`Outbound`]: a single vector of bytes.
#[derive(Default)]
struct Model {
    bytes: Vec<u8>,
    /// The number of unwritten bytes in each queued frame.
    frames: VecDeque<usize>,
}

impl Model {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.frames.push_back(bytes.len());
    }

    fn advance(&mut self, mut len: usize) -> Vec<u8> {
        let written = self.bytes.drain(..len).collect();
        while len > 0 {
            let first = self.frames.front_mut().unwrap();
            let part = len.min(*first);
            *first -= part;
            len -= part;
            if *first == 0 {
                self.frames.pop_front();
            }
        }
        written
    }

    fn is_full(&self, limits: OutboundLimits, size: usize) -> bool {
        !self.frames.is_empty()
            && (self.frames.len() >= limits.queue_frames as usize
                || (self.bytes.len() + size) as u64 > limits.queue_bytes)
    }

    fn check(&self, outbound: &Outbound) {
        assert_eq!(outbound.queued_frames(), self.frames.len());
        assert_eq!(outbound.queued_bytes(), self.bytes.len() as u64);
        assert_eq!(outbound.is_empty(), self.bytes.is_empty());
    }
}

/// Simulates one vectored write of at most `slots` slices and `most` bytes. Returns the bytes written.
fn write_some(outbound: &mut Outbound, slots: usize, most: usize) -> Vec<u8> {
    let mut slices = vec![IoSlice::new(&[]); slots];
    let count = outbound.slices(&mut slices);
    let mut written = joined(&slices[..count]);
    written.truncate(most);
    outbound.advance(written.len());
    written
}

fn queue_control(outbound: &mut Outbound, model: &mut Model, random: &mut Random, frame_max: usize) {
    let before = outbound.queued_frames();
    match random.below(3) {
        0 => drop(outbound.ping()),
        1 => outbound.pong(random.number()),
        _ => outbound.goodbye(GoodbyeReason::OPERATOR),
    }
    assert!(outbound.queued_frames() <= before.max(frame_max) + 1);
    if outbound.queued_frames() > before {
        let bytes = waiting(outbound);
        model.push(&bytes[bytes.len() - 256..]);
    }
}

#[test]
fn output_matches_the_model_for_any_write_size() {
    for_each_seed(100, |random| {
        let (sending, _) = Ends::new(random.pick(&LINK_KINDS)).direction(random.once_in(2));
        let limits = OutboundLimits {
            frame_size: 600_000,
            queue_frames: u32::try_from(random.between(1, 40)).unwrap(),
            queue_bytes: random.between(256, 400_000) as u64,
        };
        let mut outbound = Outbound::new(sending, limits);
        let mut model = Model::default();
        for _ in 0..100 {
            match random.below(8) {
                0..=3 => {
                    let len = if random.once_in(3) { body_len(random) } else { random.below(5000) };
                    let (header, body) = frame(random, len);
                    let full = model.is_full(limits, 256 + len);
                    let (frames, bytes) = (outbound.queued_frames(), outbound.queued_bytes());
                    match outbound.push(&header, body.clone()) {
                        Ok(()) => {
                            assert!(!full);
                            model.push(&wire(&(header, body)));
                        }
                        Err(refused) => {
                            assert!(full);
                            assert_eq!(refused.cause(), SendCause::Backpressure { frames, bytes });
                            assert!(
                                refused.into_frame() == (header, body),
                                "the error returns the original frame"
                            );
                        }
                    }
                }
                4 => queue_control(&mut outbound, &mut model, random, limits.queue_frames as usize + 64),
                5 => assert!(waiting(&mut outbound) == model.bytes),
                _ => {
                    let slots = random.pick(&[1, 2, 3, 64]);
                    let most = random.pick(&[0, 1, 255, 256, 257, 4096, 70_000, usize::MAX]);
                    let written = write_some(&mut outbound, slots, most);
                    assert!(written == model.advance(written.len()));
                }
            }
            model.check(&outbound);
        }
        while !outbound.is_empty() {
            let most = random.pick(&[1000, 70_000]);
            let written = write_some(&mut outbound, 2, most);
            assert!(!written.is_empty() && written == model.advance(written.len()));
            model.check(&outbound);
        }
    });
}

/// Frames queued while a batch is lent out are sent after the unwritten part of that batch.
#[test]
fn frames_queued_during_a_send_keep_their_order() {
    for_each_seed(50, |random| {
        let kind = random.pick(&LINK_KINDS);
        let (sending, receiving) = Ends::new(kind).direction(random.once_in(2));
        let mut outbound = Outbound::new(sending, LARGE_LIMITS);
        let mut inbound = Inbound::new(receiving, LARGE_LIMITS.frame_size);
        let (mut sent, mut stream) = (Vec::new(), Vec::new());
        let mut queue = |outbound: &mut Outbound, random: &mut Random| {
            let len = body_len(random).min(100_000);
            let (header, body) = frame(random, len);
            outbound.push(&header, body.clone()).unwrap();
            sent.push((header, body));
        };
        for _ in 0..20 {
            queue(&mut outbound, random);
            let batch = outbound.lend().unwrap();
            for _ in 0..random.below(3) {
                queue(&mut outbound, random);
                assert_eq!(
                    outbound.slices(&mut [IoSlice::new(&[]); 4]),
                    0,
                    "no slices while a batch is lent"
                );
            }
            let all = batch.len();
            let written = random.pick(&[0, 1, 300, all / 2, all]).min(all);
            stream.extend_from_slice(&batch.iter().collect::<Vec<_>>().concat()[..written]);
            outbound.take_back(batch, written);
            if random.once_in(4) {
                outbound.relax();
            }
        }
        while let Some(batch) = outbound.lend() {
            batch.iter().for_each(|slice| stream.extend_from_slice(slice));
            let all = batch.len();
            outbound.take_back(batch, all);
        }
        assert!(outbound.is_empty());
        let (mut rest, mut frames) = (&stream[..], sent.iter());
        while !rest.is_empty() {
            rest = &rest[inbound.push(rest)..];
            while let Some(Received::Frame(admitted)) = inbound.next().unwrap() {
                let (header, body) = frames.next().unwrap();
                assert!(admitted.header() == header && admitted.body() == &body[..]);
            }
        }
        assert!(frames.next().is_none());
    });
}

#[test]
fn frames_round_trip_through_both_codecs() {
    for_each_seed(20, |random| {
        let kind = random.pick(&LINK_KINDS);
        let (sending, receiving) = Ends::new(kind).direction(random.once_in(2));
        let mut outbound = Outbound::new(sending, LARGE_LIMITS);
        let mut inbound = Inbound::new(receiving, LARGE_LIMITS.frame_size);
        let mut sent = VecDeque::new();
        let mut control = VecDeque::new();
        for _ in 0..25 {
            for _ in 0..random.below(4) {
                let len = body_len(random);
                let (header, body) = frame(random, len);
                outbound.push(&header, body.clone()).unwrap();
                sent.push_back((header, body));
            }
            if random.once_in(3) {
                let ping = outbound.ping();
                assert_eq!(ping.is_some(), kind == LinkKind::V2);
                control.extend(ping.map(|counter| ControlMessage::Ping { counter }));
            }
            for _ in 0..random.below(6) {
                let most = random.pick(&[1, 300, 16 * 1024, 400_000]);
                let bytes = write_some(&mut outbound, 64, most);
                take_all(&mut inbound, &bytes, &mut sent, &mut control);
            }
        }
        while !outbound.is_empty() {
            let bytes = write_some(&mut outbound, 64, 50_000);
            take_all(&mut inbound, &bytes, &mut sent, &mut control);
        }
        assert!(sent.is_empty() && control.is_empty() && inbound.is_at_frame_boundary());
    });
}

fn take_all(
    inbound: &mut Inbound,
    mut bytes: &[u8],
    sent: &mut VecDeque<(GenericHeader, Bytes)>,
    control: &mut VecDeque<ControlMessage>,
) {
    while !bytes.is_empty() {
        bytes = &bytes[inbound.push(bytes)..];
        while let Some(received) = inbound.next().unwrap() {
            match received {
                Received::Frame(admitted) => {
                    let owned = admitted.into_owned();
                    assert!(sent.pop_front().unwrap() == (owned.header, owned.body));
                }
                Received::Control(received) => assert_eq!(Some(received), control.pop_front()),
            }
        }
    }
}

#[test]
fn queue_is_limited_by_frame_count() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, OutboundLimits { queue_frames: 3, ..LARGE_LIMITS });
    let (header, body) = plain(10, 1);
    for _ in 0..3 {
        outbound.push(&header, body.clone()).unwrap();
    }
    let refused = outbound.push(&header, body.clone()).unwrap_err();
    assert_eq!(refused.cause(), SendCause::Backpressure { frames: 3, bytes: 798 });
    assert!(refused.to_string().contains("backpressure: 3 frames and 798 bytes are already"), "{refused}");
    assert_eq!(refused.into_frame(), (header, body.clone()));
    // A partly written frame still counts as queued.
    outbound.advance(265);
    assert!(outbound.push(&header, body.clone()).is_err());
    outbound.advance(1);
    outbound.push(&header, body).unwrap();
}

#[test]
fn queue_is_limited_by_bytes_but_always_accepts_one_frame() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, OutboundLimits { queue_bytes: 1000, ..LARGE_LIMITS });
    let (large, large_body) = plain(5000, 1);
    outbound.push(&large, large_body.clone()).unwrap();
    assert!(outbound.push(&plain(0, 0).0, Bytes::new()).is_err());
    outbound.advance(5256);
    let (small, body) = plain(244, 2);
    outbound.push(&small, body.clone()).unwrap();
    outbound.push(&small, body.clone()).unwrap(); // exactly 1000
    assert!(outbound.push(&plain(0, 0).0, Bytes::new()).is_err());
    assert!(outbound.push(&large, large_body).is_err());
    outbound.advance(1);
    assert!(outbound.push(&plain(0, 0).0, Bytes::new()).is_err());
    outbound.advance(255);
    outbound.push(&plain(0, 0).0, Bytes::new()).unwrap();
}

/// Queuing one body many times uses no extra memory, but the total length must still not overflow on a 32-bit
/// target.
#[test]
fn queued_length_does_not_overflow_usize() {
    let (sending, _) = Ends::new(LinkKind::Sealed).direction(true);
    let (header, body) = plain((32 << 20) - 256, 1);
    let limits = OutboundLimits { frame_size: 32 << 20, queue_frames: u32::MAX, queue_bytes: u64::MAX };
    let mut outbound = Outbound::new(sending, limits);
    let queued = (0..200).take_while(|_| outbound.push(&header, body.clone()).is_ok()).count();
    assert_eq!(queued, if usize::BITS == 32 { 63 } else { 200 });
    assert_eq!(outbound.queued_bytes(), queued as u64 * (32 << 20));
}

#[test]
fn invalid_frames_are_refused_and_returned() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let limit = 1000;
    let mut outbound = Outbound::new(sending, OutboundLimits { frame_size: limit, ..LARGE_LIMITS });
    let mut refuse = |header: GenericHeader, body: Bytes, expected: SendCause| {
        let refused = outbound.push(&header, body.clone()).unwrap_err();
        assert_eq!(refused.cause(), expected);
        assert_eq!(refused.into_frame(), (header, body));
        assert!(outbound.is_empty() && waiting(&mut outbound).is_empty());
    };
    let changed = |change: &dyn Fn(&mut GenericHeader)| {
        let (mut header, body) = plain(10, 1);
        change(&mut header);
        (header, body)
    };

    for found in [0, 255, limit + 1, u32::MAX] {
        let (header, body) = changed(&|header| header.size = found.into());
        refuse(header, body, FrameError::Size { found, limit }.into());
    }
    for size in [256u32, 265, 267, 1000] {
        let (header, body) = changed(&|header| header.size = size.into());
        let announced = size as usize - 256;
        refuse(header, body, SendCause::BodyLength { announced, given: 10 });
    }
    let (header, body) = changed(&|header| header.cluster.0[3] ^= 1);
    let expected = plain(0, 0).0.cluster;
    refuse(header, body, FrameError::Cluster { expected, found: header.cluster }.into());
    for command in (0..=255).map(Command).filter(|command| command.class() != CommandClass::Embedder) {
        let (header, body) = changed(&|header| header.command = command);
        refuse(header, body, FrameError::Command { found: command }.into());
    }
    for offset in 62..128 {
        let (header, body) = changed(&|header| header.reserved_frame[offset - 62] = 1);
        refuse(header, body, FrameError::UnusedByte { offset }.into());
    }
}

#[test]
fn control_frames_exceed_the_queue_limits_by_a_bounded_amount() {
    let (sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound =
        Outbound::new(sending, OutboundLimits { queue_frames: 2, queue_bytes: 600, ..LARGE_LIMITS });
    let (header, body) = plain(10, 1);
    outbound.push(&header, body.clone()).unwrap();
    outbound.push(&header, body.clone()).unwrap();
    assert!(outbound.push(&header, body.clone()).is_err());

    assert_eq!(outbound.ping(), Some(1));
    // A peer that pings without reading.
    for echo in 0..10_000 {
        outbound.pong(echo);
    }
    let held = outbound.queued_frames();
    assert!((3..=2 + 64).contains(&held), "{held} frames held");
    assert_eq!(outbound.ping(), None, "no ping is queued once the control allowance is used up");
    // A goodbye is always accepted, and is the last frame sent.
    outbound.goodbye(GoodbyeReason::KEY_RETIRED);

    let mut inbound = Inbound::new(receiving, 1000);
    inbound.push(&waiting(&mut outbound));
    let mut control = Vec::new();
    while let Some(received) = inbound.next().unwrap() {
        if let Received::Control(received) = received {
            control.push(received);
        }
    }
    assert_eq!(control.len(), held - 2 + 1);
    assert_eq!(control.first(), Some(&ControlMessage::Ping { counter: 1 }));
    assert_eq!(control.last(), Some(&ControlMessage::Goodbye(GoodbyeReason::KEY_RETIRED)));
}

#[test]
fn version_1_has_no_control_frames() {
    // H-13
    for kind in [LinkKind::V1, LinkKind::Disabled] {
        let (sending, _) = Ends::new(kind).direction(true);
        let mut outbound = Outbound::new(sending, LARGE_LIMITS);
        assert_eq!(outbound.ping(), None);
        outbound.pong(1);
        outbound.goodbye(GoodbyeReason::SHUTDOWN);
        assert!(outbound.is_empty());
    }
}

#[test]
#[should_panic(expected = "sent more bytes than the batch holds")]
fn advancing_past_the_queued_bytes_panics() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    outbound.push(&plain(0, 0).0, Bytes::new()).unwrap();
    outbound.advance(257);
}

#[test]
#[should_panic(expected = "sent more bytes than the batch holds")]
fn advancing_past_the_end_of_a_batch_panics() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    outbound.push(&plain(0, 0).0, Bytes::new()).unwrap();
    let mut batch = outbound.lend().unwrap();
    batch.advance(100);
    batch.advance(157);
}

/// The chunk that collects small frames may be exactly full when a lent batch is returned.
#[test]
fn full_chunk_is_sent_after_a_returned_batch() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let mut expected = Vec::new();
    let mut push = |outbound: &mut Outbound, len| {
        let frame = plain(len, 3);
        expected.extend(wire(&frame));
        outbound.push(&frame.0, frame.1).unwrap();
    };
    push(&mut outbound, 0);
    let batch = outbound.lend().unwrap();
    (0..255).for_each(|_| push(&mut outbound, 0));
    push(&mut outbound, 2000);
    outbound.take_back(batch, 0);
    assert!(waiting(&mut outbound) == expected);
}
