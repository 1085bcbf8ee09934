//! Tests of receiving frames into the embedder's own buffer type (`OwnMemory`), and of sending from one
//! buffer.

use std::assert_matches;
use std::sync::Arc;

use replink_frame::{FrameError, HEADER_SIZE};
use replink_tests::frames::{EVERY_KIND, Ends, LARGE_LIMITS, LinkKind, body_len, frame, plain, wire};
use replink_tests::own_buffers::{Ledger, Tracked};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::codec::{InboundError, Received};
use replink_transport::internals::testing::copied_bytes;
use replink_transport::memory::{FrameMemory, OwnMemory, ReceiveMemory};
use replink_transport::{Bytes, GenericHeader, Inbound, Outbound, OwnedFrame};

/// Returns the bytes that carry `frames`, and a codec that receives them into `memory`.
fn link(
    kind: LinkKind,
    frames: &[(GenericHeader, Bytes)],
    memory: &Arc<OwnMemory<Tracked>>,
) -> (Vec<u8>, Inbound) {
    let (sending, receiving) = Ends::new(kind).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    for frame in frames {
        let frame = OwnedFrame::from_buffer(wire(frame)).unwrap();
        outbound.push(&frame.header, frame.body).unwrap();
    }
    let mut bytes = Vec::new();
    while let Some(batch) = outbound.lend() {
        batch.iter().for_each(|slice| bytes.extend_from_slice(slice));
        let len = batch.len();
        outbound.take_back(batch, len);
    }
    (bytes, Inbound::new(receiving, LARGE_LIMITS.frame_size).with_memory(Arc::clone(memory) as _))
}

/// Fills `buffers` from the front of `rest`, and returns the number of bytes.
fn fill(buffers: [&mut [u8]; 2], rest: &[u8]) -> usize {
    let slots = buffers.into_iter().flatten();
    slots.zip(rest).map(|(slot, &byte)| *slot = byte).count()
}

/// Receives a prefix of `rest` through one of the codec's ways, and returns its length.
fn receive(inbound: &mut Inbound, rest: &[u8], random: &mut Random) -> usize {
    match random.below(4) {
        0 => inbound.push(rest),
        1 => {
            let count = fill(inbound.room(), rest);
            inbound.received(count);
            count
        }
        2 => {
            let mut memory = inbound.lend();
            let count = fill(memory.slices(), rest);
            inbound.take_back(memory, count);
            count
        }
        _ => {
            let mut places = inbound.lend().into_places();
            let count = fill(places.each_mut().map(|place| &mut place.bytes[place.range.clone()]), rest);
            inbound.take_back(ReceiveMemory::from_places(places), count);
            count
        }
    }
}

#[test]
fn frames_arrive_whole_in_buffers_of_any_sufficient_length() {
    for kind in EVERY_KIND {
        for_each_seed(6, |random| {
            let frames: Vec<_> = (0..12).map(|_| body_len(random)).collect();
            let frames: Vec<_> = frames.into_iter().map(|len| frame(random, len)).collect();
            // The second length has no room for the next header, as in a pool of equal buffers.
            let longest = frames.iter().map(|(_, body)| HEADER_SIZE + body.len()).max().unwrap();
            let fixed_len = random.pick(&[None, Some(longest), Some(longest + 100_000)]);
            let ledger = Ledger::default();
            let memory = ledger.memory_with(move |len| fixed_len.unwrap_or(len));
            let (bytes, mut inbound) = link(kind, &frames, &memory);
            let mut expected = frames.iter();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let at_most = random.pick(&[100, 5000, 70_000, 1 << 20]).min(rest.len());
                rest = &rest[receive(&mut inbound, &rest[..at_most], random)..];
                while let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                    let sent = expected.next().unwrap();
                    match random.below(5) {
                        0 => assert!(frame.into_body() == sent.1),
                        1 => assert!(frame.into_buffer().into_shared() == wire(sent)),
                        2 => assert!(frame.into_own(&OwnMemory::new(|len| vec![0; len])) == wire(sent)),
                        _ => assert!(frame.into_own(&memory).as_ref() == wire(sent)),
                    }
                }
            }
            assert!(expected.next().is_none());
            drop(inbound);
            assert_eq!(ledger.returned().len(), ledger.allocated());
        });
    }
}

/// The sender puts each header into the last record of the body before it.
#[test]
fn sealed_bodies_are_decrypted_in_place_and_keep_nothing_of_the_next_frame() {
    let frames = vec![plain(20_000, 5); 3];
    let ledger = Ledger::default();
    let memory = ledger.memory();
    let (bytes, mut inbound) = link(LinkKind::Sealed, &frames, &memory);
    assert_eq!(inbound.push(&bytes), bytes.len());
    for sent in &frames {
        let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("a frame is missing") };
        assert_eq!(copied_bytes(&frame), 0);
        let buffer = frame.into_buffer().with_len(20_000 + 2 * HEADER_SIZE);
        assert!(buffer.bytes() == [wire(sent), vec![0; HEADER_SIZE]].concat());
    }
}

#[test]
fn a_frame_that_the_server_does_not_get_leaves_no_byte_in_its_buffer() {
    type Fate = fn(Vec<u8>, &mut Inbound);
    let cut: Fate = |bytes, inbound| feed(&bytes[..150_000], inbound).unwrap();
    let cut_while_lent: Fate = |bytes, inbound| {
        feed(&bytes[..150_000], inbound).unwrap();
        let mut memory = inbound.lend();
        fill(memory.slices(), &bytes[150_000..]);
    };
    let not_taken: Fate = |bytes, inbound| feed(&bytes, inbound).unwrap();
    let tampered: Fate = |mut bytes, inbound| {
        bytes[150_000] ^= 1;
        assert_matches!(feed(&bytes, inbound), Err(InboundError::Record(_)));
    };
    let on_every_kind =
        [cut, cut_while_lent, not_taken].into_iter().flat_map(|fate| EVERY_KIND.map(|kind| (kind, fate)));
    for (kind, fate) in on_every_kind.chain([(LinkKind::Sealed, tampered)]) {
        let ledger = Ledger::default();
        let (bytes, mut inbound) = link(kind, &[plain(200_000, 5)], &ledger.memory());
        fate(bytes, &mut inbound);
        drop(inbound);
        let [buffer] = &ledger.returned()[..] else { panic!("{kind:?}: expected one buffer") };
        assert!(buffer.iter().all(|&byte| byte == 0), "{kind:?}");
    }
}

/// Decodes `bytes`, and keeps no frame.
fn feed(mut bytes: &[u8], inbound: &mut Inbound) -> Result<(), InboundError> {
    while !bytes.is_empty() {
        bytes = &bytes[inbound.push(&bytes[..bytes.len().min(10_000)])..];
        while inbound.next()?.is_some() {}
    }
    Ok(())
}

#[test]
fn a_buffer_that_is_too_short_is_not_received_into() {
    let memory = Ledger::default().memory_with(|_| 1000);
    assert_eq!(memory.buffer(50_000).capacity(), 1000);
    let (bytes, mut inbound) = link(LinkKind::Sealed, &[plain(50_000, 5)], &memory);
    assert_eq!(inbound.push(&bytes), bytes.len());
    let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("the frame is missing") };
    assert!(frame.into_body() == vec![5; 50_000]);
}

#[test]
fn a_frame_is_sent_from_its_buffer_without_a_copy() {
    let buffer = wire(&plain(5000, 5));
    let body = buffer[HEADER_SIZE..].as_ptr();
    let frame = OwnedFrame::from_buffer(buffer).unwrap();
    assert_eq!(frame.body.as_ptr(), body);
    assert_eq!((frame.header, frame.body), plain(5000, 5));
    assert_matches!(OwnedFrame::from_buffer([0; 255]), Err(FrameError::Size { found: 255, .. }));
}
