//! Buffers for whole frames and large bodies, optionally allocated by the application.

use std::any::Any;
use std::{fmt, mem};

use bytes::Bytes;
use replink_frame::{GenericHeader, HEADER_SIZE};

use super::pool::BufferPool;
use super::receive::Window;
use super::storage::{Shelf, Storage};

/// Extra space at the end of a [`FrameBuffer`]. On a sealed link, the last record of a body may also contain
/// the next header, which is decrypted into this space.
pub(super) const TRAILING_SPACE: usize = HEADER_SIZE;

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
    /// It is never reallocated, so the alignment holds.
    memory: Storage,
    begin: usize,
    len: usize,
    alignment: usize,
}

/// An allocator for received frames, with which the application controls alignment and reuses buffers. See
/// [`Admitted::into_buffer`](crate::codec::Admitted::into_buffer).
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
        Self { memory: Storage::Heap(memory), begin, len, alignment }
    }

    /// Uses the front of the application's own buffer for a frame of up to `len` bytes.
    pub(super) fn wrap(memory: Storage, len: usize) -> Self {
        Self { len: len.min(memory.len()), memory, begin: 0, alignment: 1 }
    }

    /// Returns the application's own buffer and the length of the frame in it, if that buffer has the type
    /// `B`.
    pub(crate) fn into_owner<B: Any>(self) -> Result<(B, usize), Self> {
        match self.memory.into_owner() {
            Ok(owner) => Ok((owner, self.len)),
            Err(memory) => Err(Self { memory, ..self }),
        }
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
        let Storage::Heap(memory) = &self.memory else { return self.memory.len() };
        // Subtract the extra space and the worst-case alignment offset, then round down to the alignment.
        (memory.len() - TRAILING_SPACE - (self.alignment - 1)) & !(self.alignment - 1)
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
        self.memory.into_shared().slice(frame)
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
    pub(crate) memory: Storage,
    /// Set if the memory is the application's own.
    shelf: Option<Shelf>,
    begin: usize,
    pub(crate) filled: usize,
    pub(crate) end: usize,
    /// How many of the received bytes were copied here from another buffer.
    pub(crate) copied: usize,
    /// Set if the memory came from a [`FrameBuffer`], which has space for the header just before `begin`.
    alignment: Option<usize>,
}

impl BodyMemory {
    /// Uses the first `len` bytes of `memory` for a body. The rest is extra space.
    pub(crate) fn plain(memory: Vec<u8>, len: usize) -> Self {
        Self { memory: Storage::Heap(memory), end: len, ..Self::default() }
    }

    /// Obtains a buffer for a body of `len` bytes from the application's allocator.
    pub(crate) fn from_allocator(from: &dyn FrameMemory, len: usize) -> Self {
        let FrameBuffer { mut memory, begin, len, alignment } = allocate(from, HEADER_SIZE + len);
        let shelf = memory.withhold(begin + len);
        let body = begin + HEADER_SIZE;
        Self {
            memory,
            shelf,
            begin: body,
            filled: body,
            end: begin + len,
            copied: 0,
            alignment: Some(alignment),
        }
    }

    /// Moves the memory out, for a receive of up to `at_most` bytes.
    pub(crate) fn lend(&mut self, at_most: usize) -> Window<Storage> {
        Window { bytes: mem::take(&mut self.memory), filled: self.filled, limit: self.filled + at_most }
    }

    /// Puts the lent memory back into `window`, if the driver has received into a substitute for it. See
    /// [`ReceiveMemory::into_places`](super::ReceiveMemory::into_places).
    pub(crate) fn replace_substitute(&mut self, window: &mut Window<Storage>, received: usize) {
        let Some(mut bytes) = self.shelf.as_ref().and_then(Shelf::take) else { return };
        let room = window.room();
        let len = received.min(room);
        bytes[self.filled..][..len].copy_from_slice(&window.bytes[window.filled..][..len]);
        self.copied += len;
        *window = Window { bytes, filled: self.filled, limit: self.filled + room };
    }

    /// Appends received bytes.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.missing_bytes()[..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
        self.copied += bytes.len();
    }

    /// Returns the free space, including the extra space after the body.
    pub(crate) fn room(&self) -> usize {
        self.memory.len() - self.filled
    }

    /// Records that `len` bytes were written in place, and returns those that lie beyond the end of the body.
    pub(crate) fn advance(&mut self, len: usize) -> &mut [u8] {
        let in_body = len.min(self.missing());
        self.filled += in_body;
        &mut self.memory[self.end..][..len - in_body]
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
    pub(crate) fn into_received(self) -> Vec<u8> {
        let Storage::Heap(mut memory) = self.memory else {
            return self.memory[self.begin..self.filled].to_vec();
        };
        memory.truncate(self.filled);
        memory.drain(..self.begin);
        memory
    }

    /// Returns whether the buffer has more than twice the body's size. Keeping the body in it would retain
    /// too much memory.
    pub(crate) fn is_oversized(&self) -> bool {
        let size = match &self.memory {
            Storage::Heap(memory) => memory.capacity(),
            memory @ Storage::Own(_) => memory.len(),
        };
        size > 2 * (self.end - self.begin)
    }

    /// Returns a `copy` of a body whose buffer [is oversized](Self::is_oversized).
    ///
    /// If the codec has allocated that buffer, it is freed. Otherwise it would be reused, and an application
    /// that keeps its bodies would pay for a copy of each.
    pub(crate) fn copy_out(&mut self, copy: impl FnOnce(&[u8]) -> Bytes) -> Bytes {
        let body = copy(self.body());
        if self.alignment.is_none() {
            *self = Self::default();
        }
        body
    }

    pub(crate) fn into_shared(mut self) -> Bytes {
        self.memory.disclose();
        let body = self.begin..self.end;
        let is_all = body == (0..self.memory.len());
        let shared = self.memory.into_shared();
        // Slicing would allocate a reference count, so avoid it if possible.
        if is_all { shared } else { shared.slice(body) }
    }

    /// Like [`BodyMemory::into_shared`], but memory that the codec has allocated goes to `pool` after its
    /// use.
    pub(crate) fn into_pooled(self, pool: &BufferPool) -> Bytes {
        match self.memory {
            Storage::Heap(memory) if self.alignment.is_none() => {
                let mut body = pool.share(memory);
                body.truncate(self.end);
                body
            }
            _ => self.into_shared(),
        }
    }

    /// Writes `header` before the body and returns the original [`FrameBuffer`]. Fails if the memory did not
    /// come from one.
    pub(crate) fn into_buffer(mut self, header: &GenericHeader) -> Result<FrameBuffer, Self> {
        let Some(alignment) = self.alignment else { return Err(self) };
        let begin = self.begin - HEADER_SIZE;
        self.memory[begin..self.begin].copy_from_slice(header.bytes());
        self.memory.disclose();
        Ok(FrameBuffer { memory: self.memory, begin, len: self.end - begin, alignment })
    }

    /// Returns the codec's own memory for reuse, or as `Err` the application's buffer, which must be given
    /// back.
    pub(crate) fn into_unused(mut self) -> Result<Vec<u8>, FrameBuffer> {
        let Some(alignment) = self.alignment else {
            return Ok(self.memory.into_vec_or_shelve().unwrap_or_default());
        };
        self.memory.wipe();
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
            memory: Storage::Heap(vec![0; len]),
            shelf: None,
            begin: 256,
            filled: 1256,
            end: 1256,
            copied: 0,
            alignment,
        };
        for (len, expected) in [(1256, false), (2000, false), (2001, true), (2600, true)] {
            assert_eq!(body(len, Some(1)).is_oversized(), expected, "{len}");
            assert_eq!(body(len, None).is_oversized(), expected, "{len}");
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
