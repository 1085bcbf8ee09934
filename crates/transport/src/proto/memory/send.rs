//! [`SendBatch`], the bytes that a codec lends to a driver for sending.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::{fmt, mem};

use bytes::{Buf, Bytes, BytesMut};

use super::BLOCK_SIZE;

/// The most bytes that one write should send, so that the receiver can work while the next write is prepared.
/// With a quarter of this, the additional `io_uring` round trips cost more than the overlap gains.
pub const SEND_MAX: usize = 1024 * 1024;

/// The most slices in one vectored write. This is 128 frames with separate bodies, so frames of a few KiB can
/// still fill a write.
pub const SLICES_MAX: usize = 256;

/// An ordered sequence of bytes to send. Small frames are copied into a staging chunk, and large bodies are
/// held by reference. On a sealed link, the batch holds records in a buffer that belongs to the link.
///
/// A codec lends it out with [`Outbound::lend`](crate::codec::Outbound::lend), and takes it back with the
/// number of bytes sent. In between, nothing is appended and no data moves.
#[derive(Default)]
pub struct SendBatch {
    /// The segments to send first. None of them is empty.
    pub(crate) ready: VecDeque<Bytes>,
    /// The chunk that is being filled. `staging[staged_from..]` is sent after `ready`.
    pub(crate) staging: BytesMut,
    pub(crate) staged_from: usize,
    /// The only content on a sealed link. It is boxed to keep batches small, because they are moved often.
    pub(crate) records: Option<Box<Records>>,
}

/// A reusable buffer of consecutive records, of which `bytes[from..to]` is unsent.
#[derive(Default)]
pub(crate) struct Records {
    /// Fully initialized.
    pub(crate) bytes: Vec<u8>,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

impl Records {
    #[inline]
    pub(crate) fn waiting(&self) -> &[u8] {
        &self.bytes[self.from..self.to]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.from == self.to
    }

    /// Marks the next `len` bytes as sent.
    #[inline]
    pub(crate) fn advance(&mut self, len: usize) {
        assert!(len <= self.waiting().len(), "sent more bytes than the batch holds");
        self.from += len;
    }

    /// Empties the buffer and keeps its allocation.
    pub(crate) fn clear(&mut self) {
        (self.from, self.to) = (0, 0);
    }

    /// Appends `len` bytes and returns them to be filled. This may reallocate.
    pub(crate) fn add(&mut self, len: usize) -> &mut [u8] {
        let needed = self.to + len;
        if needed > self.bytes.len() {
            // Grow small buffers geometrically and large ones exactly.
            let len = if needed < BLOCK_SIZE { needed.next_power_of_two() } else { needed };
            self.bytes.reserve_exact(len - self.bytes.len());
            self.bytes.resize(len, 0);
        }
        let room = &mut self.bytes[self.to..needed];
        self.to = needed;
        room
    }
}

impl SendBatch {
    /// Returns the number of bytes.
    pub fn len(&self) -> usize {
        self.iter().map(<[u8]>::len).sum()
    }

    /// Returns whether there is nothing to send.
    #[inline]
    pub fn is_empty(&self) -> bool {
        let has_records = self.records.as_ref().is_some_and(|records| !records.is_empty());
        self.ready.is_empty() && self.staged_from == self.staging.len() && !has_records
    }

    /// Iterates over the bytes as non-empty slices.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let staged = &self.staging[self.staged_from..];
        let last = [staged, self.records.as_ref().map_or(&[], |records| records.waiting())];
        self.ready.iter().map(|segment| &segment[..]).chain(last).filter(|segment| !segment.is_empty())
    }

    /// Iterates over the first `len` bytes as non-empty slices.
    pub(crate) fn first(&self, len: usize) -> impl Iterator<Item = &[u8]> {
        let mut left = len;
        self.iter().map_while(move |segment| {
            let first = &segment[..segment.len().min(left)];
            left -= first.len();
            (!first.is_empty()).then_some(first)
        })
    }

    /// Fills `slices` with up to `at_most` bytes from the front, and returns the number of slices used.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>], at_most: usize) -> usize {
        let (mut count, mut left) = (0, at_most);
        for (slot, segment) in slices.iter_mut().zip(self.iter()) {
            if left == 0 {
                break;
            }
            let segment = &segment[..segment.len().min(left)];
            left -= segment.len();
            *slot = IoSlice::new(segment);
            count += 1;
        }
        count
    }

    /// Returns the whole batch if it is contiguous, which is the case for small frames and for records.
    #[inline]
    pub fn only(&self) -> Option<&[u8]> {
        if !self.ready.is_empty() {
            return None;
        }
        let staged = &self.staging[self.staged_from..];
        match &self.records {
            None => Some(staged),
            Some(records) => staged.is_empty().then(|| records.waiting()),
        }
    }

    /// Returns whether [`SendBatch::share`] may be called. Records cannot be shared, because later records
    /// are sealed into the same buffer ([S-4](crate::protocol#s-4)).
    pub fn can_be_shared(&self) -> bool {
        self.records.is_none()
    }

    /// Returns references to the first `count` segments that outlive the batch. A zero-copy send needs them,
    /// because its data must stay unchanged until the kernel releases it.
    ///
    /// # Panics
    ///
    /// Panics if the batch [cannot be shared](SendBatch::can_be_shared).
    pub fn share(&mut self, count: usize) -> Vec<Bytes> {
        assert!(self.can_be_shared(), "records cannot be shared because their buffer is reused");
        self.flush_staging();
        self.ready.iter().take(count).cloned().collect()
    }

    /// Removes the first `len` bytes, which have been sent.
    ///
    /// # Panics
    ///
    /// Panics if the batch holds fewer bytes.
    pub fn advance(&mut self, mut len: usize) {
        while let Some(segment) = self.ready.front_mut() {
            if len < segment.len() {
                segment.advance(len);
                return;
            }
            len -= segment.len();
            self.ready.pop_front();
        }
        let staged = self.staging.len() - self.staged_from;
        if len > staged {
            // A batch with records holds nothing else.
            return self.records.as_mut().expect("sent more bytes than the batch holds").advance(len);
        }
        self.staged_from += len;
        if self.staged_from == self.staging.len() {
            self.staging.clear();
            self.staged_from = 0;
        }
    }

    /// Removes `len` bytes at offset `begin` without copying any data. The range must be in bounds.
    pub(crate) fn take_out(&mut self, begin: usize, len: usize) {
        self.flush_staging();
        let (mut at, end) = (0, begin + len);
        let mut left = VecDeque::with_capacity(self.ready.len() + 1);
        for segment in self.ready.drain(..) {
            let here = |offset: usize| offset.clamp(at, at + segment.len()) - at;
            let (before, after) = (segment.slice(..here(begin)), segment.slice(here(end)..));
            at += segment.len();
            left.extend([before, after].into_iter().filter(|rest| !rest.is_empty()));
        }
        self.ready = left;
    }

    /// Moves the staged bytes to `ready`. The rest of the chunk remains available for staging.
    pub(crate) fn flush_staging(&mut self) {
        let sent = mem::take(&mut self.staged_from);
        let mut bytes = self.staging.split();
        bytes.advance(sent);
        if !bytes.is_empty() {
            self.ready.push_back(bytes.freeze());
        }
    }
}

impl From<Bytes> for SendBatch {
    fn from(bytes: Bytes) -> Self {
        let mut batch = Self::default();
        if !bytes.is_empty() {
            batch.ready.push_back(bytes);
        }
        batch
    }
}

impl fmt::Debug for SendBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendBatch").field("len", &self.len()).finish_non_exhaustive()
    }
}
