//! Codec and record operations on an established link. Frames are 256 bytes: a header with no body.

use std::hint::black_box;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};

use replink_tests::frames::{Ends, LARGE_LIMITS, LinkKind, plain, wire};
use replink_transport::codec::{GatherWrite, Inbound, Outbound, Received};
use replink_transport::frame::{GenericHeader, ReplicatedHeader, Version};
use replink_transport::handshake::{RECORD_CIPHERTEXT_MAX, RECORD_OVERHEAD, RecordOpener, RecordSealer};
use replink_transport::internals::testing::{NextWrite, SharedOutbound};

use super::{BATCH, TIMES};

const FRAME_SIZE: usize = 256;
const RECORD_LEN: usize = FRAME_SIZE + RECORD_OVERHEAD;

/// Views and validates a header.
pub(crate) fn header(times: usize) {
    let frame = frame();
    let cluster = GenericHeader::view(&frame).cluster;
    let (cluster, limit, version) = black_box((cluster, LARGE_LIMITS.frame_size, Version::V2));
    for _ in 0..times {
        let header = GenericHeader::view(black_box(&frame));
        black_box(ReplicatedHeader::check(header, cluster, limit, version).unwrap().body_len());
    }
}

/// Receives frames in batches.
pub(crate) fn admit(times: usize) {
    receive(LinkKind::V2, BATCH, times);
}

/// Receives frames one at a time.
pub(crate) fn admit_single(times: usize) {
    receive(LinkKind::V2, 1, times);
}

/// Receives frames one at a time, into a buffer borrowed from the codec.
pub(crate) fn admit_lent(times: usize) {
    let mut inbound = Inbound::new(Ends::new(LinkKind::V2).acceptor.0, LARGE_LIMITS.frame_size);
    let frame = frame();
    for _ in 0..times {
        let mut memory = inbound.lend();
        let [_, ahead] = memory.slices();
        ahead[..FRAME_SIZE].copy_from_slice(black_box(&frame));
        inbound.take_back(memory, FRAME_SIZE);
        take_all(&mut inbound);
    }
    assert!(inbound.is_at_frame_boundary());
}

/// Receives sealed frames, with one record per batch.
pub(crate) fn admit_sealed(times: usize) {
    receive(LinkKind::Sealed, BATCH, times);
}

/// Receives sealed frames, with one record per frame.
pub(crate) fn admit_sealed_single(times: usize) {
    receive(LinkKind::Sealed, 1, times);
}

/// Queues frames in batches, and drains each batch.
pub(crate) fn queue(times: usize) {
    queue_on(LinkKind::V2, times);
}

/// Like [`queue`], but seals each batch into one record.
pub(crate) fn queue_sealed(times: usize) {
    queue_on(LinkKind::Sealed, times);
}

/// Sends on an idle link, so that every send writes immediately.
pub(crate) fn send(times: usize) {
    let shared = SharedOutbound::new(outbound(LinkKind::V2), Sink(AtomicBool::new(true)), |_| {});
    let (header, body) = plain(0, 0);
    for _ in 0..times {
        black_box(shared.send(black_box(&header), body.clone()).unwrap());
    }
}

/// Sends on a blocked link, so that most sends only queue. Each batch is then flushed at once.
pub(crate) fn send_blocked(times: usize) {
    let shared = SharedOutbound::new(outbound(LinkKind::V2), Sink(AtomicBool::new(false)), |_| {});
    let (header, body) = plain(0, 0);
    for _ in 0..times / BATCH {
        for _ in 0..BATCH {
            black_box(shared.send(black_box(&header), body.clone()).unwrap());
        }
        shared.writer().0.store(true, Ordering::Relaxed);
        black_box(shared.flush().unwrap());
        shared.writer().0.store(false, Ordering::Relaxed);
    }
}

/// Queues a frame, lends it out for writing, and completes the write.
pub(crate) fn send_lent(times: usize) {
    let shared = SharedOutbound::new(outbound(LinkKind::V2), Sink(AtomicBool::new(true)), |_| {});
    let (header, body) = plain(0, 0);
    for _ in 0..times {
        shared.queue(black_box(&header), body.clone()).unwrap();
        let NextWrite::Batch(batch) = shared.lend().unwrap() else { unreachable!("a frame is queued") };
        let len = black_box(batch.only()).map_or(0, <[u8]>::len);
        shared.take_back(batch, Ok(len));
    }
}

/// Seals one frame into a record.
pub(crate) fn seal(times: usize) {
    seal_of(&frame(), times);
}

/// Seals a maximum-size record. The cipher dominates, but an extra copy would show in the count.
pub(crate) fn seal_full(times: usize) {
    seal_of(&vec![7; RECORD_CIPHERTEXT_MAX], times);
}

fn seal_of(content: &[u8], times: usize) {
    let (mut sealer, _) = records();
    let mut record = vec![0; content.len() + RECORD_OVERHEAD];
    for _ in 0..times {
        sealer.seal([black_box(content)], &mut record).unwrap();
        black_box(&record);
    }
}

/// Opens a record that holds one frame.
pub(crate) fn open(times: usize) {
    open_of(frame().into(), times);
}

/// Opens a maximum-size record.
pub(crate) fn open_full(times: usize) {
    open_of(vec![7; RECORD_CIPHERTEXT_MAX], times);
}

fn open_of(content: Vec<u8>, times: usize) {
    let (mut sealer, mut opener) = records();
    let record_len = content.len() + RECORD_OVERHEAD;
    let mut wire = vec![0; record_len * prepared(times)];
    for record in wire.chunks_mut(record_len) {
        sealer.seal([&content[..]], record).unwrap();
    }
    let mut plaintext = content;
    for record in wire.chunks(record_len).take(times) {
        let (head, rest) = black_box(record).split_first_chunk().unwrap();
        let (ciphertext, tag) = rest.split_at(opener.ciphertext_len(*head).unwrap());
        opener.open(ciphertext, tag.try_into().unwrap(), &mut plaintext).unwrap();
        black_box(&plaintext);
    }
}

/// Returns the number of inputs to prepare. It is the same in both runs, so the cost of preparing cancels.
fn prepared(times: usize) -> usize {
    times.max(2 * TIMES)
}

fn frame() -> [u8; FRAME_SIZE] {
    wire(&plain(0, 0)).try_into().expect("the frame has no body")
}

fn outbound(kind: LinkKind) -> Outbound {
    Outbound::new(Ends::new(kind).dialer.1, LARGE_LIMITS)
}

fn receive(kind: LinkKind, together: usize, times: usize) {
    let ends = Ends::new(kind);
    let mut outbound = Outbound::new(ends.dialer.1, LARGE_LIMITS);
    let mut inbound = Inbound::new(ends.acceptor.0, LARGE_LIMITS.frame_size);
    let (header, body) = plain(0, 0);
    let mut bytes = Vec::with_capacity(prepared(times) * RECORD_LEN);
    for _ in 0..prepared(times) / together {
        for _ in 0..together {
            outbound.push(&header, body.clone()).unwrap();
        }
        write_out(&mut outbound, |slice| bytes.extend_from_slice(slice));
    }
    let chunk_len = bytes.len() / (prepared(times) / together);
    for chunk in bytes.chunks(chunk_len).take(times / together) {
        assert_eq!(inbound.push(black_box(chunk)), chunk.len());
        take_all(&mut inbound);
    }
    assert!(inbound.is_at_frame_boundary());
}

/// Drains the decoded frames. All receive operations share this call site, so they measure the same machine
/// code.
fn take_all(inbound: &mut Inbound) {
    while let Some(received) = inbound.next().unwrap() {
        match received {
            Received::Frame(frame) => black_box(frame.header().view.get()),
            Received::Control(_) => unreachable!("no control frame was sent"),
        };
    }
}

fn queue_on(kind: LinkKind, times: usize) {
    let mut outbound = outbound(kind);
    let (header, body) = plain(0, 0);
    for _ in 0..times / BATCH {
        for _ in 0..BATCH {
            outbound.push(black_box(&header), body.clone()).unwrap();
        }
        write_out(&mut outbound, |slice| {
            black_box(slice);
        });
    }
}

/// Drains the queue as a vectored write would.
fn write_out(outbound: &mut Outbound, mut write: impl FnMut(&[u8])) {
    while !outbound.is_empty() {
        let mut slices = [IoSlice::new(&[]); 64];
        let count = outbound.slices(&mut slices);
        let mut len = 0;
        for slice in &slices[..count] {
            write(slice);
            len += slice.len();
        }
        outbound.advance(len);
    }
}

/// A writer that accepts everything while its flag is set, and otherwise returns `WouldBlock`.
struct Sink(AtomicBool);

impl GatherWrite for Sink {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.0.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(black_box(slices).iter().map(|slice| slice.len()).sum())
    }
}

/// Returns the sealer and opener for one direction of a link.
fn records() -> (RecordSealer, RecordOpener) {
    let (sending, receiving) = Ends::new(LinkKind::Sealed).direction(true);
    (sending.into_parts().1.unwrap(), receiving.into_parts().1.unwrap())
}
