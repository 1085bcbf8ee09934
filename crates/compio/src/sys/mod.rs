//! Presents the buffers that the codecs lend as compio's buffers. compio's trait for this has an unsafe
//! method.

use std::mem::MaybeUninit;

use compio::buf::{IoBuf, IoBufMut, IoVectoredBuf, SetLen};
use replink_transport::memory::{ReceiveMemory, SLICES_MAX, SendBatch};

/// The memory for one read. The read fills only the first of its two buffers that has room.
pub(crate) struct Room {
    pub(crate) memory: ReceiveMemory,
    /// The bytes that the stream has reported as filled so far.
    len: usize,
}

impl Room {
    pub(crate) fn new(memory: ReceiveMemory) -> Self {
        Self { memory, len: 0 }
    }

    pub(crate) fn space(&mut self) -> &mut [u8] {
        let [body, ahead] = self.memory.slices();
        if <[u8]>::is_empty(body) { ahead } else { body }
    }

    /// Returns the data of a read that has returned `len`.
    pub(crate) fn received(&self, len: usize) -> &[u8] {
        self.memory.received(len).find(|bytes| !<[u8]>::is_empty(bytes)).unwrap_or_default()
    }
}

impl IoBuf for Room {
    fn as_init(&self) -> &[u8] {
        self.received(self.len)
    }
}

impl IoBufMut for Room {
    fn as_uninit(&mut self) -> &mut [MaybeUninit<u8>] {
        self.space().as_uninit()
    }

    fn ensure_init(&mut self) -> &mut [u8] {
        self.space()
    }
}

impl SetLen for Room {
    // SAFETY: any length is sound, because all of the memory is initialized, and `as_init` checks the bounds.
    #[expect(unsafe_code, reason = "the trait declares the method as unsafe")]
    unsafe fn set_len(&mut self, len: usize) {
        self.len = len;
    }
}

/// The bytes for one write.
pub(crate) struct Batch(pub(crate) SendBatch);

impl IoBuf for Batch {
    /// Returns the first slice, which is the whole batch if that is contiguous.
    fn as_init(&self) -> &[u8] {
        self.0.only().or_else(|| self.0.iter().next()).unwrap_or_default()
    }
}

impl IoVectoredBuf for Batch {
    fn iter_slice(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().take(SLICES_MAX)
    }
}
