//! Frames that are withdrawn while they wait: what arrives is what was queued, without exactly those.

use std::io::{self, IoSlice};
use std::sync::Mutex;

use bytes::Bytes;
use replink_frame::{Command, GenericHeader};
use replink_tests::fixtures::local;
use replink_tests::frames::{EVERY_KIND, Ends, LinkKind, ROOMY};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::{
    Flushed, GatherWrite, Inbound, Loan, Outbound, OutboundLimits, QueuedFrame, Received, SharedOutbound,
};

/// A socket that takes so much, and then no more until it is given leave again.
#[derive(Default)]
struct Rationed(Mutex<(usize, Vec<u8>)>);

impl Rationed {
    fn take_more(&self, bytes: usize) {
        self.0.lock().unwrap().0 += bytes;
    }
}

impl GatherWrite for Rationed {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.0.lock().unwrap();
        let (ration, written) = &mut *state;
        let mut taken = 0;
        for slice in slices {
            let piece = &slice[..slice.len().min(*ration)];
            written.extend_from_slice(piece);
            *ration -= piece.len();
            taken += piece.len();
        }
        if taken == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(taken) }
    }
}

struct Line {
    outbound: SharedOutbound<Rationed>,
    inbound: Inbound,
    /// The frames that wait, as far as is known, by the number in their body, and their sizes.
    queued: Vec<(u32, QueuedFrame, u64)>,
    withdrawn: Vec<u32>,
    next: u32,
}

impl Line {
    fn new(kind: LinkKind, limits: OutboundLimits) -> Self {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let outbound = Outbound::new(sending, limits);
        Self {
            outbound: SharedOutbound::new(outbound, Rationed::default(), |_| {}),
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

    /// Withdraws one of all that were ever queued, if that can be.
    fn withdraw(&mut self, at: usize) -> bool {
        let (number, frame, size) = self.queued[at];
        let before = self.outbound.stats();
        let withdrawn = self.outbound.withdraw(frame);
        let after = self.outbound.stats();
        assert_eq!(before.queued_frames - after.queued_frames, usize::from(withdrawn));
        assert_eq!(before.queued_bytes - after.queued_bytes, if withdrawn { size } else { 0 });
        if withdrawn {
            assert!(!self.outbound.withdraw(frame), "once is enough");
            self.withdrawn.push(number);
        }
        withdrawn
    }

    /// Writes by one of the two ways as much as the socket takes.
    fn write(&mut self, random: &mut Random) {
        self.outbound.writer().take_more(random.between(1, 60_000));
        if random.once_in(2) {
            while self.outbound.flush().unwrap() == Flushed::More {}
        } else if let Loan::Batch(batch) = self.outbound.lend().unwrap() {
            if let Some(at) = self.queued.len().checked_sub(1) {
                self.withdraw(random.between(at.saturating_sub(8), at)); // while it is lent
            }
            let mut slices = [IoSlice::new(&[]); 64];
            let count = batch.slices(&mut slices, usize::MAX);
            let result = self.outbound.writer().write_gathered(&slices[..count]);
            self.outbound.take_back(batch, result);
        }
    }

    /// The numbers of all that has arrived.
    fn arrived(&mut self) -> Vec<u32> {
        let written = std::mem::take(&mut self.outbound.writer().0.lock().unwrap().1);
        let (mut bytes, mut numbers) = (&written[..], Vec::new());
        while !bytes.is_empty() {
            bytes = &bytes[self.inbound.push(bytes)..];
            while let Some(received) = self.inbound.next().unwrap() {
                let Received::Frame(frame) = received else { panic!("no control frame was sent") };
                let (number, rest) = frame.body().split_first_chunk::<4>().unwrap();
                assert!(rest == vec![7; rest.len()], "frames are mixed up");
                numbers.push(u32::from_le_bytes(*number));
            }
        }
        numbers
    }
}

#[test]
fn what_is_withdrawn_never_arrives_and_all_else_does() {
    let mut withdrawn_in_all = 0;
    for kind in EVERY_KIND {
        for_each_seed(60, |random| {
            let mut line = Line::new(kind, OutboundLimits { queue_frames: 40, ..ROOMY });
            for _ in 0..400 {
                match random.below(5) {
                    0..=1 => _ = line.queue(random.pick(&[0, 5, 300, 1024, 1025, 20_000, 70_000])),
                    2..=3 if !line.queued.is_empty() => {
                        let last = line.queued.len() - 1;
                        line.withdraw(random.between(last.saturating_sub(30), last));
                    }
                    _ => line.write(random),
                }
            }
            while line.outbound.stats().queued_frames > 0 {
                line.write(random);
            }
            let stats = line.outbound.stats();
            assert_eq!((stats.queued_bytes, stats.dropped_frames), (0, 0));
            let expected: Vec<u32> =
                (0..line.next).filter(|number| !line.withdrawn.contains(number)).collect();
            assert_eq!(stats.written_frames, expected.len() as u64);
            assert_eq!(line.arrived(), expected);
            withdrawn_in_all += line.withdrawn.len();
        });
    }
    assert!(withdrawn_in_all > 1000, "only {withdrawn_in_all} were withdrawn");
}

/// A full queue has room again, and what was begun can't be taken back.
#[test]
fn withdrawing_makes_room() {
    for kind in EVERY_KIND {
        let mut line = Line::new(kind, OutboundLimits { queue_frames: 3, ..ROOMY });
        assert!((0..3).all(|_| line.queue(2000)));
        assert!(!line.queue(2000), "it is full");
        assert!(line.withdraw(1));
        assert!(line.queue(2000));
        line.outbound.writer().take_more(100);
        assert_eq!(line.outbound.flush().unwrap(), Flushed::Blocked);
        assert!(!line.withdraw(0), "a part of it is written");
        line.outbound.writer().take_more(1 << 20);
        assert_eq!(line.outbound.flush().unwrap(), Flushed::Empty);
        assert_eq!(line.arrived(), [0, 2, 3]);
        assert!(!line.withdraw(2), "it is long gone");
    }
}

/// After a link was made anew its frames have the numbers of those of the one before.
#[test]
fn a_frame_of_another_link_is_not_withdrawn() {
    let (mut one, mut other) = (Line::new(LinkKind::V2, ROOMY), Line::new(LinkKind::V2, ROOMY));
    assert!(one.queue(4) && other.queue(4));
    assert!(!other.outbound.withdraw(one.queued[0].1));
    assert_eq!(other.outbound.stats().queued_frames, 1);
    assert!(other.withdraw(0));
}

/// Frames that were withdrawn keep their places behind one that waits: of those there are only so many.
#[test]
fn what_is_withdrawn_behind_one_that_waits_takes_bounded_memory() {
    let mut line = Line::new(LinkKind::V2, ROOMY);
    assert!(line.queue(2000));
    while line.queue(4) {
        assert!(line.withdraw(line.queued.len() - 1));
        assert!(line.queued.len() < 100_000, "without end");
    }
    assert_eq!(line.outbound.stats().queued_frames, 1);
    line.outbound.writer().take_more(1 << 20);
    assert_eq!(line.outbound.flush().unwrap(), Flushed::Empty);
    assert!(line.queue(4), "all places are free again");
}

/// What the socket has not taken yet waits ahead of what is queued later, and may be withdrawn as well.
#[test]
fn what_a_blocked_socket_has_left_can_be_withdrawn() {
    let mut line = Line::new(LinkKind::V2, ROOMY);
    assert!(line.queue(2000) && line.withdraw(0), "the only one");
    assert!((0..3).all(|_| line.queue(2000)));
    line.outbound.writer().take_more(100);
    assert_eq!(line.outbound.flush().unwrap(), Flushed::Blocked);
    assert!(line.queue(10) && line.queue(10));
    assert!(line.withdraw(2), "behind the one that is begun");
    line.outbound.writer().take_more(1 << 20);
    assert_eq!(line.outbound.flush().unwrap(), Flushed::Empty);
    assert_eq!(line.arrived(), [1, 3, 4, 5]);
}

#[test]
fn what_waited_on_a_link_that_is_closed_is_not_withdrawn() {
    let mut line = Line::new(LinkKind::V2, ROOMY);
    assert!(line.queue(10));
    line.outbound.close();
    assert!(!line.withdraw(0));
    assert_eq!(line.outbound.stats().dropped_frames, 1);
}
