//! Tests of withdrawing frames from the send queue. The peer must receive exactly the frames that were not
//! withdrawn.

use std::io::{self, IoSlice};
use std::sync::Mutex;

use bytes::Bytes;
use replink_frame::{Command, GenericHeader};
use replink_tests::fixtures::local;
use replink_tests::frames::{EVERY_KIND, Ends, LARGE_LIMITS, LinkKind};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::codec::{GatherWrite, OutboundLimits, QueuedFrame, Received};
use replink_transport::internals::testing::{Flushed, NextWrite, SharedOutbound};
use replink_transport::{Inbound, Outbound};

/// A socket with a byte budget. It blocks once the budget is spent, until `take_more` raises it.
#[derive(Default)]
struct BudgetSocket(Mutex<(usize, Vec<u8>)>);

impl BudgetSocket {
    fn take_more(&self, bytes: usize) {
        self.0.lock().unwrap().0 += bytes;
    }
}

impl GatherWrite for BudgetSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.0.lock().unwrap();
        let (budget, written) = &mut *state;
        let mut taken = 0;
        for slice in slices {
            let piece = &slice[..slice.len().min(*budget)];
            written.extend_from_slice(piece);
            *budget -= piece.len();
            taken += piece.len();
        }
        if taken == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(taken) }
    }
}

struct TestLink {
    outbound: SharedOutbound<BudgetSocket>,
    inbound: Inbound,
    /// Every frame queued so far: the number in its body, its handle and its size.
    queued: Vec<(u32, QueuedFrame, u64)>,
    withdrawn: Vec<u32>,
    next: u32,
}

impl TestLink {
    fn new(kind: LinkKind, limits: OutboundLimits) -> Self {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let outbound = Outbound::new(sending, limits);
        Self {
            outbound: SharedOutbound::new(outbound, BudgetSocket::default(), |_| {}),
            inbound: Inbound::new(receiving, limits.frame_size),
            queued: Vec::new(),
            withdrawn: Vec::new(),
            next: 0,
        }
    }

    fn queue(&mut self, len: usize) -> bool {
        let mut body = vec![7; len.max(4)];
        body[..4].copy_from_slice(&self.next.to_le_bytes());
        let header = GenericHeader::new(local(0).cluster, Command::PREPARE, body.len());
        let queued = self.outbound.queue_withdrawable(&header, Bytes::from(body));
        let Ok(frame) = queued else { return false };
        self.queued.push((self.next, frame, header.size.get().into()));
        self.next += 1;
        true
    }

    /// Tries to withdraw `self.queued[at]`, and checks the queue's counters. Returns whether it succeeded.
    fn withdraw(&mut self, at: usize) -> bool {
        let (number, frame, size) = self.queued[at];
        let before = self.outbound.stats();
        let withdrawn = self.outbound.withdraw(frame);
        let after = self.outbound.stats();
        assert_eq!(before.queued_frames - after.queued_frames, usize::from(withdrawn));
        assert_eq!(before.queued_bytes - after.queued_bytes, if withdrawn { size } else { 0 });
        if withdrawn {
            assert!(!self.outbound.withdraw(frame), "a frame can be withdrawn only once");
            self.withdrawn.push(number);
        }
        withdrawn
    }

    /// Raises the socket's budget and writes, either with `flush` or with a lent batch.
    fn write(&mut self, random: &mut Random) {
        self.outbound.writer().take_more(random.between(1, 60_000));
        if random.once_in(2) {
            while self.outbound.flush().unwrap() == Flushed::More {}
        } else if let NextWrite::Batch(batch) = self.outbound.lend().unwrap() {
            if let Some(at) = self.queued.len().checked_sub(1) {
                self.withdraw(random.between(at.saturating_sub(8), at)); // while the batch is lent
            }
            let mut slices = [IoSlice::new(&[]); 64];
            let count = batch.slices(&mut slices, usize::MAX);
            let result = self.outbound.writer().write_gathered(&slices[..count]);
            self.outbound.take_back(batch, result);
        }
    }

    /// Decodes the written bytes and returns the frames' numbers.
    fn arrived(&mut self) -> Vec<u32> {
        let written = std::mem::take(&mut self.outbound.writer().0.lock().unwrap().1);
        let (mut bytes, mut numbers) = (&written[..], Vec::new());
        while !bytes.is_empty() {
            bytes = &bytes[self.inbound.push(bytes)..];
            while let Some(received) = self.inbound.next().unwrap() {
                let Received::Frame(frame) = received else { panic!("no control frame was sent") };
                let (number, rest) = frame.body().split_first_chunk::<4>().unwrap();
                assert!(rest == vec![7; rest.len()], "frames are interleaved");
                numbers.push(u32::from_le_bytes(*number));
            }
        }
        numbers
    }
}

#[test]
fn only_withdrawn_frames_are_missing() {
    let mut withdrawn_in_all = 0;
    for kind in EVERY_KIND {
        for_each_seed(60, |random| {
            let mut link = TestLink::new(kind, OutboundLimits { queue_frames: 40, ..LARGE_LIMITS });
            for _ in 0..400 {
                match random.below(5) {
                    0..=1 => _ = link.queue(random.pick(&[0, 5, 300, 1024, 1025, 20_000, 70_000])),
                    2..=3 if !link.queued.is_empty() => {
                        let last = link.queued.len() - 1;
                        link.withdraw(random.between(last.saturating_sub(30), last));
                    }
                    _ => link.write(random),
                }
            }
            while link.outbound.stats().queued_frames > 0 {
                link.write(random);
            }
            let stats = link.outbound.stats();
            assert_eq!((stats.queued_bytes, stats.dropped_frames), (0, 0));
            let expected: Vec<u32> =
                (0..link.next).filter(|number| !link.withdrawn.contains(number)).collect();
            assert_eq!(stats.written_frames, expected.len() as u64);
            assert_eq!(link.arrived(), expected);
            withdrawn_in_all += link.withdrawn.len();
        });
    }
    assert!(withdrawn_in_all > 1000, "only {withdrawn_in_all} were withdrawn");
}

/// Withdrawing frees capacity in a full queue. A partly written frame cannot be withdrawn.
#[test]
fn withdrawing_frees_queue_capacity() {
    for kind in EVERY_KIND {
        let mut link = TestLink::new(kind, OutboundLimits { queue_frames: 3, ..LARGE_LIMITS });
        assert!((0..3).all(|_| link.queue(2000)));
        assert!(!link.queue(2000), "the queue is full");
        assert!(link.withdraw(1));
        assert!(link.queue(2000));
        link.outbound.writer().take_more(100);
        assert_eq!(link.outbound.flush().unwrap(), Flushed::Blocked);
        assert!(!link.withdraw(0), "the frame is partly written");
        link.outbound.writer().take_more(1 << 20);
        assert_eq!(link.outbound.flush().unwrap(), Flushed::Empty);
        assert_eq!(link.arrived(), [0, 2, 3]);
        assert!(!link.withdraw(2), "the frame was already sent");
    }
}

/// After a reconnect, the new link reuses the frame numbers of the old one.
#[test]
fn a_frame_of_another_link_is_not_withdrawn() {
    let (mut one, mut other) =
        (TestLink::new(LinkKind::V2, LARGE_LIMITS), TestLink::new(LinkKind::V2, LARGE_LIMITS));
    assert!(one.queue(4) && other.queue(4));
    assert!(!other.outbound.withdraw(one.queued[0].1));
    assert_eq!(other.outbound.stats().queued_frames, 1);
    assert!(other.withdraw(0));
}

/// Withdrawn frames keep their slots while an earlier frame is still queued, so the number of slots must be
/// bounded.
#[test]
fn slots_of_withdrawn_frames_are_bounded() {
    let mut link = TestLink::new(LinkKind::V2, LARGE_LIMITS);
    assert!(link.queue(2000));
    while link.queue(4) {
        assert!(link.withdraw(link.queued.len() - 1));
        assert!(link.queued.len() < 100_000, "the queue grows without bound");
    }
    assert_eq!(link.outbound.stats().queued_frames, 1);
    link.outbound.writer().take_more(1 << 20);
    assert_eq!(link.outbound.flush().unwrap(), Flushed::Empty);
    assert!(link.queue(4), "the slots are free again");
}

/// Frames left over from a blocked write stay ahead of newer frames, and can still be withdrawn.
#[test]
fn frames_left_by_a_blocked_write_can_be_withdrawn() {
    let mut link = TestLink::new(LinkKind::V2, LARGE_LIMITS);
    assert!(link.queue(2000) && link.withdraw(0), "the only queued frame can be withdrawn");
    assert!((0..3).all(|_| link.queue(2000)));
    link.outbound.writer().take_more(100);
    assert_eq!(link.outbound.flush().unwrap(), Flushed::Blocked);
    assert!(link.queue(10) && link.queue(10));
    assert!(link.withdraw(2), "the frame after the partly written one can be withdrawn");
    link.outbound.writer().take_more(1 << 20);
    assert_eq!(link.outbound.flush().unwrap(), Flushed::Empty);
    assert_eq!(link.arrived(), [1, 3, 4, 5]);
}

#[test]
fn frames_of_a_closed_link_cannot_be_withdrawn() {
    let mut link = TestLink::new(LinkKind::V2, LARGE_LIMITS);
    assert!(link.queue(10));
    link.outbound.close();
    assert!(!link.withdraw(0));
    assert_eq!(link.outbound.stats().dropped_frames, 1);
}
