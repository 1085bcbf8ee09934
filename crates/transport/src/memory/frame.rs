//! Buffers for whole frames and large bodies, optionally allocated by the application.

use std::fmt;

use bytes::Bytes;
use replink_frame::{GenericHeader, HEADER_SIZE};

use super::pool::BufferPool;

/// Extra space at the end of a [`FrameBuffer`]. On a sealed link, the last record of a body may also contain
/// the next header, which is decrypted into this space.
const TRAILING_SPACE: usize = HEADER_SIZE;

/// One received frame in contiguous memory: the header followed by the body.
///
/// The frame starts at an aligned address and can be zero-padded to a multiple of the alignment, as
/// `O_DIRECT` writes require.
///
/// ```
/// use replink_transport::memory::FrameBuffer;
///
/// let mut buffer = FrameBuffer::new(1000, 4096);
/// buffer.bytes_mut().fill(7);
/// assert_eq!(buffer.bytes().as_ptr() as usize % 4096, 0);
/// assert_eq!(buffer.padded().len(), 4096);
/// ```
pub struct FrameBuffer {
    /// Fully initialized. It is never reallocated, so the alignment holds.
    memory: Vec<u8>,
    begin: usize,
    len: usize,
    alignment: usize,
}

/// An allocator for received frames, with which the application controls alignment and reuses buffers. See
/// [`Admitted::into_buffer`](crate::Admitted::into_buffer).
///
/// A body of 16 KiB or more is received directly into such a buffer, unless it arrived in full with earlier
/// data. Other frames are copied when the application takes them.
///
/// ```
/// use std::sync::{Arc, Mutex};
///
/// use replink_transport::memory::{FrameBuffer, FrameMemory};
///
/// #[derive(Debug, Default)]
/// struct Pool(Mutex<Vec<FrameBuffer>>);
///
/// impl FrameMemory for Pool {
///     fn buffer(&self, len: usize) -> FrameBuffer {
///         let free = self.0.lock().unwrap().pop();
///         free.filter(|buffer| buffer.capacity() >= len).unwrap_or_else(|| FrameBuffer::new(len, 4096))
///     }
///
///     fn give_back(&self, buffer: FrameBuffer) {
///         self.0.lock().unwrap().push(buffer);
///     }
/// }
///
/// let memory: Arc<dyn FrameMemory> = Arc::new(Pool::default()); // For `NodeOptions::memory`.
/// ```
pub trait FrameMemory: Send + Sync + fmt::Debug {
    /// Returns a buffer for a frame of `len` bytes, including the header. `len` has been checked against
    /// `cluster.link.max_frame_size`. A buffer that is too short is replaced by a new allocation.
    fn buffer(&self, len: usize) -> FrameBuffer;

    /// Takes back a buffer whose frame the application did not keep. The default implementation drops it.
    ///
    /// If a link ends in the middle of a frame, that buffer is dropped without this call.
    fn give_back(&self, buffer: FrameBuffer) {
        drop(buffer);
    }
}

impl FrameBuffer {
    /// Allocates a zeroed buffer of `len` bytes.
    ///
    /// # Panics
    ///
    /// Panics if `alignment` is not a power of two.
    pub fn new(len: usize, alignment: usize) -> Self {
        assert!(alignment.is_power_of_two(), "the alignment must be a power of two");
        let memory = vec![0; len.next_multiple_of(alignment) + alignment - 1 + TRAILING_SPACE];
        let begin = memory.as_ptr().align_offset(alignment).min(alignment - 1);
        Self { memory, begin, len, alignment }
    }

    /// Returns the frame's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.memory[self.begin..][..self.len]
    }

    /// Returns the frame's bytes mutably.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.begin..][..self.len]
    }

    /// Returns the frame, zero-padded to a multiple of the alignment.
    pub fn padded(&mut self) -> &[u8] {
        let padded = self.len.next_multiple_of(self.alignment);
        self.memory[self.begin + self.len..self.begin + padded].fill(0);
        &self.memory[self.begin..][..padded]
    }

    /// Returns the frame's header, or `None` if the buffer is shorter than a header.
    pub fn header(&self) -> Option<&GenericHeader> {
        self.bytes().first_chunk::<HEADER_SIZE>().map(GenericHeader::view)
    }

    /// Returns the frame's body.
    pub fn body(&self) -> &[u8] {
        self.bytes().get(HEADER_SIZE..).unwrap_or_default()
    }

    /// Returns the size of the largest frame that fits.
    pub fn capacity(&self) -> usize {
        // Subtract the extra space and the worst-case alignment offset, then round down to the alignment.
        (self.memory.len() - TRAILING_SPACE - (self.alignment - 1)) & !(self.alignment - 1)
    }

    /// Reuses the buffer for a frame of `len` bytes. The old contents are not cleared.
    ///
    /// # Panics
    ///
    /// Panics if `len` exceeds the [capacity](FrameBuffer::capacity).
    pub fn with_len(self, len: usize) -> Self {
        assert!(len <= self.capacity(), "the length exceeds the buffer's capacity");
        Self { len, ..self }
    }

    /// Converts the frame to [`Bytes`] without copying.
    pub fn into_shared(self) -> Bytes {
        let frame = self.begin..self.begin + self.len;
        Bytes::from(self.memory).slice(frame)
    }

    /// Resizes the buffer to `len`, or allocates one with the same alignment if it is too small.
    fn or_with_len(self, len: usize) -> Self {
        if self.capacity() < len { Self::new(len, self.alignment) } else { self.with_len(len) }
    }
}

impl fmt::Debug for FrameBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameBuffer")
            .field("len", &self.len)
            .field("alignment", &self.alignment)
            .finish_non_exhaustive()
    }
}

/// The buffer of a large body. The body is `memory[begin..end]`, and `memory[begin..filled]` has been
/// received.
#[derive(Default)]
pub(crate) struct BodyMemory {
    pub(crate) memory: Vec<u8>,
    begin: usize,
    pub(crate) filled: usize,
    pub(crate) end: usize,
    /// Set if the memory came from a [`FrameBuffer`], which has space for the header just before `begin`.
    alignment: Option<usize>,
}

impl BodyMemory {
    /// Uses the first `len` bytes of `memory` for a body. The rest is extra space.
    pub(crate) fn plain(memory: Vec<u8>, len: usize) -> Self {
        Self { memory, end: len, ..Self::default() }
    }

    /// Obtains a buffer for a body of `len` bytes from the application's allocator.
    pub(crate) fn from_allocator(from: &dyn FrameMemory, len: usize) -> Self {
        let FrameBuffer { memory, begin, len, alignment } = allocate(from, HEADER_SIZE + len);
        let body = begin + HEADER_SIZE;
        Self { memory, begin: body, filled: body, end: begin + len, alignment: Some(alignment) }
    }

    /// Appends received bytes.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.missing_bytes()[..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    /// Returns the free space, including the extra space after the body.
    pub(crate) fn room(&self) -> usize {
        self.memory.len() - self.filled
    }

    /// Records that `len` bytes were written in place, and returns those that lie beyond the end of the body.
    pub(crate) fn advance(&mut self, len: usize) -> &[u8] {
        let in_body = len.min(self.missing());
        self.filled += in_body;
        &self.memory[self.end..][..len - in_body]
    }

    pub(crate) fn missing(&self) -> usize {
        self.end - self.filled
    }

    pub(crate) fn missing_bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.filled..self.end]
    }

    /// Returns the whole body.
    pub(crate) fn body(&self) -> &[u8] {
        &self.memory[self.begin..self.end]
    }

    /// Returns the part of the body that has been received.
    #[cfg(all(feature = "hand-off", target_os = "linux"))]
    pub(crate) fn into_received(mut self) -> Vec<u8> {
        self.memory.truncate(self.filled);
        self.memory.drain(..self.begin);
        self.memory
    }

    /// Returns whether this is an application buffer of more than twice the body's size. Keeping the body in
    /// it would retain too much memory.
    pub(crate) fn is_oversized(&self) -> bool {
        self.alignment.is_some() && self.memory.len() / 2 > self.end - self.begin
    }

    pub(crate) fn into_shared(self) -> Bytes {
        let body = self.begin..self.end;
        let is_all = body == (0..self.memory.len());
        let shared = Bytes::from(self.memory);
        // Slicing would allocate a reference count, so avoid it if possible.
        if is_all { shared } else { shared.slice(body) }
    }

    /// Like [`BodyMemory::into_shared`], but memory that the codec has allocated goes to `pool` after its use.
    pub(crate) fn into_pooled(self, pool: &BufferPool) -> Bytes {
        if self.alignment.is_some() {
            return self.into_shared();
        }
        let mut body = pool.share(self.memory);
        body.truncate(self.end);
        body
    }

    /// Writes `header` before the body and returns the original [`FrameBuffer`]. Fails if the memory did not
    /// come from one.
    pub(crate) fn into_buffer(mut self, header: &GenericHeader) -> Result<FrameBuffer, Self> {
        let Some(alignment) = self.alignment else { return Err(self) };
        let begin = self.begin - HEADER_SIZE;
        self.memory[begin..self.begin].copy_from_slice(header.bytes());
        Ok(FrameBuffer { memory: self.memory, begin, len: self.end - begin, alignment })
    }

    /// Returns the codec's own memory for reuse, or as `Err` the application's buffer, which must be given
    /// back.
    pub(crate) fn into_unused(self) -> Result<Vec<u8>, FrameBuffer> {
        let Some(alignment) = self.alignment else { return Ok(self.memory) };
        let begin = self.begin - HEADER_SIZE;
        Err(FrameBuffer { memory: self.memory, begin, len: self.end - begin, alignment })
    }
}

/// Copies a frame into a buffer from the application's allocator, or into a new one if there is no allocator.
pub(crate) fn copied(header: &GenericHeader, body: &[u8], from: Option<&dyn FrameMemory>) -> FrameBuffer {
    let len = HEADER_SIZE + body.len();
    let mut buffer =
        from.map_or_else(|| FrameBuffer::new(len, DEFAULT_ALIGNMENT), |from| allocate(from, len));
    let (head, rest) = buffer.bytes_mut().split_at_mut(HEADER_SIZE);
    head.copy_from_slice(header.bytes());
    rest.copy_from_slice(body);
    buffer
}

/// The alignment without an application allocator. It is enough for the header's fields.
const DEFAULT_ALIGNMENT: usize = 16;

fn allocate(from: &dyn FrameMemory, len: usize) -> FrameBuffer {
    from.buffer(len).or_with_len(len)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// A body that the application keeps must retain at most twice its size.
    #[test]
    fn only_memory_of_more_than_twice_the_body_is_oversized() {
        let body = |len, alignment| BodyMemory {
            memory: vec![0; len],
            begin: 256,
            filled: 1256,
            end: 1256,
            alignment,
        };
        for (len, expected) in [(1256, false), (2001, false), (2002, true), (2600, true)] {
            assert_eq!(body(len, Some(1)).is_oversized(), expected, "{len}");
            assert!(!body(len, None).is_oversized(), "the codec's own buffers are never oversized");
        }
    }

    #[test]
    fn buffer_is_aligned_padded_and_reusable() {
        for alignment in [1, 16, 512, 4096] {
            for len in [0, 1, 255, 256, 4096, 5000] {
                let mut buffer = FrameBuffer::new(len, alignment);
                assert_eq!(buffer.capacity(), len.next_multiple_of(alignment));
                buffer.bytes_mut().fill(9);
                assert_eq!(buffer.bytes().as_ptr() as usize % alignment, 0);
                let padded = buffer.padded();
                assert_eq!(padded.len() % alignment, 0);
                assert!(padded.len() - len < alignment);
                assert!(
                    padded[..len].iter().all(|&byte| byte == 9)
                        && padded[len..].iter().all(|&byte| byte == 0)
                );
                let again = buffer.with_len(len / 2);
                assert_eq!((again.bytes().len(), again.bytes().as_ptr() as usize % alignment), (len / 2, 0));
                assert_eq!(again.into_shared().len(), len / 2);
            }
        }
    }

    #[derive(Debug)]
    struct Aligned;

    impl FrameMemory for Aligned {
        fn buffer(&self, len: usize) -> FrameBuffer {
            FrameBuffer::new(len, 512)
        }
    }

    /// A buffer of exactly the required size is used, and is returned with its size unchanged.
    #[test]
    fn application_buffer_is_used_and_returned() {
        let buffer = FrameBuffer::new(1024, 512);
        let address = buffer.bytes().as_ptr();
        assert_eq!(buffer.or_with_len(1024).bytes().as_ptr(), address);
        let unused = BodyMemory::from_allocator(&Aligned, 1000).into_unused().unwrap_err();
        assert_eq!((unused.bytes().len(), unused.capacity()), (HEADER_SIZE + 1000, 1536));
    }
}
