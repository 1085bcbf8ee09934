//! Delivers a byte stream to the `Inbound` codec under test, and checks its output and its memory use.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem;
use std::ops::Range;

use arbitrary::Unstructured;
use bytes::Bytes;
use replink_frame::Command;
use replink_transport::codec::{Found, InboundError, Received};
use replink_transport::memory::BLOCK_SIZE;
use replink_transport::{Inbound, Link};

use super::pair::{Expected, Fault, Item, Pair};
use super::{Reached, sockets};
use crate::feed::{Fed, Feed};
use crate::patch::byte;
use crate::wire;

/// After this many chunks, each chunk is at least 4 KiB. This bounds the run time.
const SMALL_CHUNKS_MAX: usize = 2048;

/// The bookkeeping bytes that the codec may allocate in addition to a block and one frame.
const BOOKKEEPING_MAX: usize = 1024;

/// How the stream is chunked, and how the embedder consumes frames.
#[derive(Clone, Copy)]
pub struct Style {
    chunks: [(u8, u8); 3],
    choice: u8,
}

impl Style {
    pub fn read(input: &mut Unstructured<'_>) -> Self {
        let mut chunk = || (byte(input), byte(input));
        Self { chunks: [chunk(), chunk(), chunk()], choice: byte(input) }
    }

    pub fn over_sockets(self) -> bool {
        self.choice >> 6 == 3
    }

    /// Returns the length of chunk `index` in bytes, which is never zero.
    fn chunk_len(self, index: usize) -> usize {
        let (kind, fine) = self.chunks[index % self.chunks.len()];
        let fine = usize::from(fine);
        let len = match kind % 6 {
            0 => BLOCK_SIZE * 4,
            1 => 1 + fine,
            2 => (1 + fine) << 8,
            3 => 16 * 1024 + 128 + fine,
            4 => BLOCK_SIZE - 128 + fine,
            _ => 128 + fine,
        };
        if index < SMALL_CHUNKS_MAX { len } else { len.max(4096) }
    }

    /// Returns the method of feeding chunk `index`.
    fn feed(self, index: usize) -> Feed {
        Feed::new(self.chunks[index % self.chunks.len()].0 / 6)
    }

    fn pace(self) -> Pace {
        match self.choice & 3 {
            0 | 1 => Pace::Eager,
            2 => Pace::Lazy,
            _ => Pace::Slow,
        }
    }

    /// Returns how often to call `find` before taking item `index`.
    fn finds(self, index: usize) -> usize {
        if self.choice & 4 == 0 { 0 } else { 1 + index % 2 }
    }

    /// Whether to call `find` before chunk `index` arrives, leaving the frame in the codec.
    fn finds_early(self, index: usize) -> bool {
        self.choice & 4 != 0 && index.is_multiple_of(3)
    }

    /// Returns the number of bodies that the embedder keeps alive.
    fn kept_max(self) -> usize {
        [0, 1, 5, usize::MAX][usize::from(self.choice >> 3 & 3)]
    }

    /// Whether the embedder takes ownership of body `index`, instead of borrowing it.
    fn takes(self, index: usize) -> bool {
        self.choice & 32 != 0 || index % 3 == 1
    }
}

/// When the embedder polls for frames.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// Takes all available frames after each chunk.
    Eager,
    /// Takes frames only when the codec is full.
    Lazy,
    /// Takes one frame after each chunk.
    Slow,
}

pub struct Delivery<'a> {
    inbound: Inbound,
    stream: &'a [u8],
    limit: u32,
    expected: &'a Expected,
    style: Style,
    reached: &'a mut Reached,
    allocated: &'a dyn Fn() -> usize,
    /// The process's allocated bytes before the codec was created.
    allocated_before: usize,
    /// The number of bytes that the codec has accepted, and of items that it has delivered.
    taken: usize,
    delivered: usize,
    kept: VecDeque<(Bytes, Range<usize>)>,
}

impl<'a> Delivery<'a> {
    pub fn new(
        pair: &Pair,
        stream: &'a [u8],
        limit: u32,
        expected: &'a Expected,
        style: Style,
        reached: &'a mut Reached,
        allocated: &'a dyn Fn() -> usize,
    ) -> Self {
        let receiving = pair.receiving();
        let allocated_before = allocated();
        let inbound = Inbound::new(receiving, limit);
        assert_eq!(inbound.peer().replica.0, pair.far().replica);
        Self {
            inbound,
            stream,
            limit,
            expected,
            style,
            reached,
            allocated,
            allocated_before,
            taken: 0,
            delivered: 0,
            kept: VecDeque::new(),
        }
    }

    pub fn run(mut self) {
        let arrived = if self.style.over_sockets() { self.receive_all() } else { self.push_all() };
        let error = arrived.and_then(|()| self.take_all()).err();
        assert_eq!(error.map(|error| Fault::of(error, self.limit)), self.expected.fault);
        assert_eq!(self.delivered, self.expected.items.len());
        match error {
            Some(error) => self.check_failed(error),
            None => {
                assert_eq!(self.taken, self.stream.len());
                assert_eq!(self.inbound.is_at_frame_boundary(), self.expected.end == self.stream.len());
                self.inbound.relax();
                assert!(self.inbound.holds_nothing() || self.expected.end < self.stream.len());
                self.check_relaxed();
            }
        }
        self.check_memory();
        drop(self.inbound);
        for (body, range) in self.kept {
            assert!(body == self.stream[range], "an owned body changed");
        }
    }

    fn push_all(&mut self) -> Result<(), InboundError> {
        let (mut index, mut emptied) = (0, true);
        while self.taken < self.stream.len() {
            let rest = &self.stream[self.taken..];
            let chunk = &rest[..rest.len().min(self.style.chunk_len(index))];
            if self.style.finds_early(index) {
                self.find();
            }
            let fed = self.style.feed(index).feed(&mut self.inbound, chunk, index);
            index += 1;
            assert!(fed.taken <= chunk.len());
            assert!(fed.room > 0 || !emptied, "a drained codec must have capacity");
            self.count(fed, chunk.len());
            self.taken += fed.taken;
            self.check_memory();
            emptied = self.consume(fed.taken < chunk.len())?;
        }
        Ok(())
    }

    /// Like [`Delivery::push_all`], but through a loopback socket.
    fn receive_all(&mut self) -> Result<(), InboundError> {
        sockets::with(|sockets| {
            let (mut index, mut emptied) = (0, true);
            while self.taken < self.stream.len() {
                let rest = &self.stream[self.taken..];
                let mut left = sockets.send(&rest[..rest.len().min(self.style.chunk_len(index).max(512))]);
                index += 1;
                while left > 0 {
                    if self.style.finds_early(index) {
                        self.find();
                    }
                    let full = match self.receive(&sockets.near, index) {
                        Ok(received) => {
                            assert!((1..=left).contains(&received), "{received} of {left} bytes");
                            left -= received;
                            self.taken += received;
                            self.check_memory();
                            false
                        }
                        Err(error) => {
                            assert_eq!(error.kind(), ErrorKind::ResourceBusy);
                            assert!(!emptied, "a drained codec must have capacity");
                            true
                        }
                    };
                    emptied = match self.consume(full) {
                        Ok(emptied) => emptied,
                        Err(error) => {
                            sockets.receive(left);
                            return Err(error);
                        }
                    };
                }
            }
            Ok(())
        })
    }

    /// Reads once from the socket, alternating between the codec's own buffers and lent memory.
    fn receive(&mut self, link: &Link, index: usize) -> io::Result<usize> {
        if index.is_multiple_of(2) {
            let received = sockets::retry(|| link.receive(self.inbound.room()))?;
            self.inbound.received(received);
            return Ok(received);
        }
        let mut memory = self.inbound.lend();
        let result = sockets::retry(|| link.receive(memory.slices()));
        self.inbound.take_back(memory, result.as_ref().map_or(0, |&received| received));
        result
    }

    fn count(&mut self, fed: Fed, len: usize) {
        self.reached.lent += usize::from(fed.lent);
        self.reached.foreign += usize::from(fed.foreign);
        self.reached.partly += usize::from(fed.taken < len.min(fed.room));
        self.reached.nothing += usize::from(fed.taken == 0);
    }

    /// Takes items according to the [`Pace`]. Returns whether the codec is known to be drained.
    fn consume(&mut self, full: bool) -> Result<bool, InboundError> {
        match self.style.pace() {
            Pace::Slow => self.take().map(|took| !took),
            Pace::Lazy if !full => Ok(false),
            Pace::Eager | Pace::Lazy => self.take_all().map(|()| true),
        }
    }

    fn take_all(&mut self) -> Result<(), InboundError> {
        while self.take()? {}
        Ok(())
    }

    /// Returns the next expected item if it has arrived completely, and whether the codec must report an
    /// error instead.
    fn next(&self) -> (Option<&'a Item>, bool) {
        let next = self.expected.items.get(self.delivered);
        let fails = next.is_none() && self.expected.fault.is_some() && self.expected.end + 256 <= self.taken;
        (next.filter(|item| item.end() <= self.taken), fails)
    }

    /// Checks `Inbound::find`, which leaves the item in the codec.
    fn find(&mut self) {
        let (next, fails) = self.next();
        let expected = next.map(|item| match item {
            Item::Control(..) => Found::Control,
            Item::Frame(range) => Found::Frame(Command(self.stream[range.start + wire::COMMAND])),
        });
        assert_eq!(self.inbound.find().map_err(|_| ()), if fails { Err(()) } else { Ok(expected) });
        self.reached.found += usize::from(expected.is_some());
    }

    /// Takes one item, if there is one.
    fn take(&mut self) -> Result<bool, InboundError> {
        let index = self.delivered;
        let (next, fails) = self.next();
        let has_arrived = next.is_some();
        (0..self.style.finds(index)).for_each(|_| self.find());
        let taken = self.style.takes(index).then_some(index);
        let kept = match self.inbound.next().inspect_err(|_| assert!(fails))? {
            None => {
                assert!(!fails, "a violation must be reported immediately");
                assert!(!has_arrived, "a complete item must be delivered");
                return Ok(false);
            }
            Some(received) => {
                assert!(has_arrived, "delivered an item before it had arrived");
                compare(received, next.expect("checked above"), self.stream, index, taken.is_some())
            }
        };
        if let Some((body, range)) = kept {
            self.keep(body, range);
        }
        self.delivered += 1;
        self.check_memory();
        Ok(true)
    }

    fn keep(&mut self, body: Bytes, range: Range<usize>) {
        if self.style.kept_max() == 0 {
            return;
        }
        self.kept.push_back((body, range));
        if self.kept.len() > self.style.kept_max() {
            let (body, range) = self.kept.pop_front().expect("just pushed");
            assert!(body == self.stream[range], "an owned body changed");
        }
    }

    /// Checks that a failed codec keeps returning the same error, whatever else it receives.
    fn check_failed(&mut self, error: InboundError) {
        for index in 0..8 {
            assert_eq!(self.inbound.find(), Err(error));
            assert!(self.inbound.take().is_none());
            assert_eq!(self.inbound.next().map(|received| received.is_some()), Err(error));
            let chunk = &self.stream[..self.stream.len().min(BLOCK_SIZE / 2)];
            self.taken += self.style.feed(index).feed(&mut self.inbound, chunk, index).taken;
            self.check_memory();
        }
    }

    /// Checks that an empty codec has released its buffers after `relax`.
    fn check_relaxed(&self) {
        if self.style.kept_max() == 0 && self.inbound.holds_nothing() {
            let allocated = (self.allocated)().saturating_sub(self.allocated_before);
            assert!(allocated <= BOOKKEEPING_MAX, "{allocated} bytes are kept");
        }
    }

    /// Checks that the codec buffers and allocates at most one block and one frame. A body that the embedder
    /// did not take does not add to this, because its memory is reused for the next body.
    fn check_memory(&self) {
        let most = BLOCK_SIZE + self.limit as usize;
        let delivered = self.delivered.checked_sub(1).map_or(0, |last| self.expected.items[last].end());
        assert!(self.taken - delivered <= most, "{} bytes are held", self.taken - delivered);
        if self.style.kept_max() == 0 {
            let allocated = (self.allocated)().saturating_sub(self.allocated_before);
            assert!(allocated <= most + BOOKKEEPING_MAX, "{allocated} bytes are allocated");
        }
    }
}

/// Checks that `received`, the item at `index`, matches the expected `item`. If `is_taken`, returns the owned
/// body and its range in `stream`.
pub fn compare(
    received: Received<'_>,
    item: &Item,
    stream: &[u8],
    index: usize,
    is_taken: bool,
) -> Option<(Bytes, Range<usize>)> {
    match (received, item) {
        (Received::Control(control), Item::Control(expected, _)) => {
            assert_eq!(control, *expected);
            None
        }
        (Received::Frame(frame), Item::Frame(range)) => {
            let (header, body) = stream[range.clone()].split_at(256);
            assert_eq!(frame.header().bytes(), header);
            assert!(frame.body() == body);
            if !is_taken {
                #[expect(
                    clippy::forget_non_drop,
                    reason = "tests that the codec does not rely on a destructor"
                )]
                if index.is_multiple_of(2) {
                    mem::forget(frame); // the codec must advance even if the frame is leaked
                }
                return None;
            }
            let taken = if index.is_multiple_of(4) {
                let owned = frame.into_owned();
                assert_eq!(owned.header.bytes(), header);
                owned.body
            } else {
                frame.into_body()
            };
            assert!(taken == body);
            Some((taken, range.start + 256..range.end))
        }
        (received, _) => panic!("wrong kind of item: {received:?}"),
    }
}
