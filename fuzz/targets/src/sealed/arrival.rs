//! Feeds a stream of records to the `Inbound` codec under test, and checks which items it delivers and when.

use replink_frame::Command;
use replink_transport::Inbound;
use replink_transport::codec::{Found, InboundError};
use replink_transport::memory::BLOCK_SIZE;

use super::reference::Reference;
use super::{FRAME_LIMIT, Reached};
use crate::feed::Feed;
use crate::inbound::delivery::compare;
use crate::inbound::pair::{Fault, Item, Pair};
use crate::wire;

/// The most bytes that the codec may allocate: one block for records, one for plaintext, and one frame (or
/// the spare body of an earlier frame).
const HELD_MAX: usize = 2 * BLOCK_SIZE + FRAME_LIMIT as usize + BOOKKEEPING_MAX;

/// The most bytes that an idle codec may allocate, for its cipher state and bookkeeping.
const BOOKKEEPING_MAX: usize = 2 * 1024;

pub struct Arrival<'a> {
    inbound: Inbound,
    stream: &'a [u8],
    chunks: [(usize, Feed); 3],
    expected: &'a Reference,
    reached: &'a mut Reached,
    allocated: &'a dyn Fn() -> usize,
    allocated_before: usize,
    /// The bytes that the codec has accepted, the items that it has delivered, and the records that it has
    /// reported as signs of liveness.
    taken: usize,
    delivered: usize,
    alive: usize,
}

impl<'a> Arrival<'a> {
    pub fn new(
        pair: &Pair,
        stream: &'a [u8],
        chunks: [(usize, Feed); 3],
        expected: &'a Reference,
        reached: &'a mut Reached,
        allocated: &'a dyn Fn() -> usize,
    ) -> Self {
        let receiving = pair.receiving();
        let allocated_before = allocated();
        let inbound = Inbound::new(receiving, FRAME_LIMIT);
        let (taken, delivered, alive) = (0, 0, 0);
        Self {
            inbound,
            stream,
            chunks,
            expected,
            reached,
            allocated,
            allocated_before,
            taken,
            delivered,
            alive,
        }
    }

    pub fn run(mut self) {
        let error = self.arrive().err();
        assert_eq!(
            error.map(|error| Fault::of(error, FRAME_LIMIT)),
            self.expected.fault().map(|(fault, _)| fault)
        );
        assert_eq!(self.delivered, self.expected.items().len(), "every complete item must be delivered");
        match error {
            Some(error) => self.stays_failed(error),
            None => {
                assert_eq!(self.inbound.is_at_frame_boundary(), self.expected.is_at_frame_boundary());
                self.inbound.relax();
                let nothing = self.inbound.holds_nothing();
                assert!(nothing || !self.expected.is_at_frame_boundary());
                if self.expected.is_at_frame_boundary() {
                    assert!(self.held() <= BOOKKEEPING_MAX, "{} bytes are kept", self.held());
                }
            }
        }
    }

    fn arrive(&mut self) -> Result<(), InboundError> {
        let mut emptied = true;
        for index in 0.. {
            if self.taken == self.stream.len() {
                break;
            }
            let rest = &self.stream[self.taken..];
            let (len, feed) = self.chunks[index % self.chunks.len()];
            // Enlarge late chunks to bound the run time.
            let len = if index < 2048 { len } else { len.max(4096) };
            let fed = feed.feed(&mut self.inbound, &rest[..rest.len().min(len)], index);
            assert!(fed.room > 0 || !emptied, "a drained codec must have capacity");
            self.taken += fed.taken;
            self.reached.lent += usize::from(fed.lent);
            self.reached.foreign += usize::from(fed.foreign);
            self.check_memory();
            // Occasionally leave the available items in the codec until the next chunk.
            emptied = index % 5 != 4;
            if emptied { self.take_all()? } else { self.find() }
        }
        self.take_all()
    }

    /// Returns the next expected item if it has arrived completely, and whether the codec must report an
    /// error instead.
    fn next(&self) -> (Option<&'a Item>, bool) {
        let expected = self.expected;
        let next =
            expected.items().get(self.delivered).filter(|_| self.delivered < expected.ready_in(self.taken));
        let fails = self.delivered == expected.items().len();
        let fails = fails && expected.fault().is_some_and(|(_, needed)| needed <= self.taken);
        (next, fails)
    }

    /// Checks `Inbound::find`, which leaves the item in the codec.
    fn find(&mut self) {
        let (next, fails) = self.next();
        let expected = next.map(|item| match item {
            Item::Control(..) => Found::Control,
            Item::Frame(range) => {
                Found::Frame(Command(self.expected.plaintext()[range.start + wire::COMMAND]))
            }
        });
        assert_eq!(self.inbound.find().map_err(|_| ()), if fails { Err(()) } else { Ok(expected) });
        self.check_memory();
    }

    fn take_all(&mut self) -> Result<(), InboundError> {
        loop {
            let (next, fails) = self.next();
            let index = self.delivered;
            let is_taken = index.is_multiple_of(2);
            match self.inbound.next().inspect_err(|_| assert!(fails, "premature error"))? {
                None => {
                    assert!(next.is_none() && !fails, "an item or error must be reported immediately");
                    break;
                }
                Some(received) => {
                    let item = next.expect("delivered an item before its record was verified");
                    _ = compare(received, item, self.expected.plaintext(), index, is_taken);
                }
            }
            self.delivered += 1;
            self.check_memory();
        }
        // C-1: only a verified record shows that the peer is alive.
        let opened = self.expected.records_in(self.taken);
        assert_eq!(self.inbound.take_liveness(), opened > self.alive);
        self.alive = opened;
        Ok(())
    }

    /// Checks that the codec opens no more records after an error, whatever it receives (S-3).
    fn stays_failed(&mut self, error: InboundError) {
        self.inbound.take_liveness();
        for index in 0..4 {
            assert_eq!(self.inbound.find(), Err(error));
            assert!(self.inbound.take().is_none());
            let chunk = &self.stream[..self.stream.len().min(BLOCK_SIZE / 2)];
            self.chunks[index % 3].1.feed(&mut self.inbound, chunk, index);
            assert!(!self.inbound.take_liveness(), "garbage must not count as liveness");
            self.check_memory();
        }
    }

    fn held(&self) -> usize {
        (self.allocated)().saturating_sub(self.allocated_before)
    }

    fn check_memory(&self) {
        assert!(self.held() <= HELD_MAX, "{} bytes are held", self.held());
    }
}
