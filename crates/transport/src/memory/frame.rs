use std::fmt;

use bytes::Bytes;
use replink_frame::{GenericHeader, HEADER_SIZE};

/// What a [`FrameBuffer`] has behind the frame and its padding: on a sealed link the next header may come in the same
/// record as the end of a body, and is opened to there.
const BEHIND_FRAME: usize = HEADER_SIZE;

/// One received frame in one piece of memory: the header, and the body right behind it. It begins at a multiple of
/// its alignment, and has room for zeros up to the next one, as journals that bypass the page cache want it.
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
    /// All of it is initialized. It never grows, so what lies in it stays where it is.
    memory: Vec<u8>,
    begin: usize,
    len: usize,
    alignment: usize,
}

/// Gives memory to received frames, so that they lie where the embedder wants them: in one piece, aligned, in buffers
/// that are used again. See [`Admitted::into_buffer`](crate::Admitted::into_buffer).
///
/// Frames are received into it directly where the body has 16 KiB or more and has not come as a whole with what was
/// received before; smaller ones are copied when they are taken.
pub trait FrameMemory: Send + Sync + fmt::Debug {
    /// A buffer for a frame of `len` bytes, header included; `len` is at most `cluster.link.max_frame_size`, which the
    /// peer has been held to. One that is shorter is not used.
    fn buffer(&self, len: usize) -> FrameBuffer;

    /// Nobody took the frame in this buffer. By default it is dropped. One that a frame was still coming into when its link
    /// ended does not come back: it is dropped in any case.
    fn give_back(&self, buffer: FrameBuffer) {
        drop(buffer);
    }
}

impl FrameBuffer {
    /// Memory for `len` bytes, of zeros.
    ///
    /// # Panics
    ///
    /// If `alignment` is no power of two.
    pub fn new(len: usize, alignment: usize) -> Self {
        assert!(alignment.is_power_of_two(), "an alignment is a power of two");
        let memory = vec![0; len.next_multiple_of(alignment) + alignment - 1 + BEHIND_FRAME];
        let begin = memory.as_ptr().align_offset(alignment).min(alignment - 1);
        Self { memory, begin, len, alignment }
    }

    /// The frame.
    pub fn bytes(&self) -> &[u8] {
        &self.memory[self.begin..][..self.len]
    }

    /// The frame, to be changed.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.begin..][..self.len]
    }

    /// The frame with zeros behind it, up to a multiple of the alignment.
    pub fn padded(&mut self) -> &[u8] {
        let padded = self.len.next_multiple_of(self.alignment);
        self.memory[self.begin + self.len..self.begin + padded].fill(0);
        &self.memory[self.begin..][..padded]
    }

    /// The header of a frame that was received into it; `None` where it is too short for one.
    pub fn header(&self) -> Option<&GenericHeader> {
        self.bytes().first_chunk::<HEADER_SIZE>().map(GenericHeader::view)
    }

    /// The body of a frame that was received into it.
    pub fn body(&self) -> &[u8] {
        self.bytes().get(HEADER_SIZE..).unwrap_or_default()
    }

    /// How many bytes a frame may have to be put here.
    pub fn capacity(&self) -> usize {
        // As many as begin at the alignment.
        (self.memory.len() - BEHIND_FRAME - (self.alignment - 1)) & !(self.alignment - 1)
    }

    /// The same memory for a frame of `len` bytes: to use it again. What was in it may still be there.
    ///
    /// # Panics
    ///
    /// If that is more than its [capacity](FrameBuffer::capacity).
    pub fn with_len(self, len: usize) -> Self {
        assert!(len <= self.capacity(), "the buffer has no room for that");
        Self { len, ..self }
    }

    /// The frame as shared bytes. Nothing is copied.
    pub fn into_shared(self) -> Bytes {
        let frame = self.begin..self.begin + self.len;
        Bytes::from(self.memory).slice(frame)
    }

    /// This one, or where it has not `len` bytes another one of the same alignment.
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

/// A large body, under way or whole: `memory[begin..end]`, of which `memory[begin..filled]` has come.
#[derive(Default)]
pub(crate) struct BodyMemory {
    pub(crate) memory: Vec<u8>,
    begin: usize,
    pub(crate) filled: usize,
    pub(crate) end: usize,
    /// Where it is part of a [`FrameBuffer`]: its alignment. The header's place is right before the body.
    alignment: Option<usize>,
}

impl BodyMemory {
    /// Memory for a body of `len` bytes, and for as much behind it as there is.
    pub(crate) fn plain(memory: Vec<u8>, len: usize) -> Self {
        Self { memory, end: len, ..Self::default() }
    }

    /// The embedder's, for a body of `len` bytes.
    pub(crate) fn given(from: &dyn FrameMemory, len: usize) -> Self {
        let FrameBuffer { memory, begin, len, alignment } = provided(from, HEADER_SIZE + len);
        let body = begin + HEADER_SIZE;
        Self { memory, begin: body, filled: body, end: begin + len, alignment: Some(alignment) }
    }

    /// So much of it has come.
    pub(crate) fn arrived(&mut self, bytes: &[u8]) {
        self.missing_bytes()[..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    /// Bytes of memory for what is missing, and behind the body.
    pub(crate) fn room(&self) -> usize {
        self.memory.len() - self.filled
    }

    /// `len` bytes have come, perhaps more than are missing: returns those behind the body.
    pub(crate) fn fill_over(&mut self, len: usize) -> &[u8] {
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

    /// The whole body.
    pub(crate) fn body(&self) -> &[u8] {
        &self.memory[self.begin..self.end]
    }

    /// What has come of it.
    #[cfg(all(feature = "hand-off", target_os = "linux"))]
    pub(crate) fn into_arrived(mut self) -> Vec<u8> {
        self.memory.truncate(self.filled);
        self.memory.drain(..self.begin);
        self.memory
    }

    /// Whether to keep the body here would keep much more: of the embedder's memory, which may be longer than was asked for.
    pub(crate) fn is_oversized(&self) -> bool {
        self.alignment.is_some() && self.memory.len() / 2 > self.end - self.begin
    }

    pub(crate) fn into_shared(self) -> Bytes {
        let body = self.begin..self.end;
        let is_all = body == (0..self.memory.len());
        let shared = Bytes::from(self.memory);
        // A slice of it would be one more allocation, for the count of those that share it.
        if is_all { shared } else { shared.slice(body) }
    }

    /// The buffer that it is part of, with this header.
    pub(crate) fn into_buffer(mut self, header: &GenericHeader) -> Result<FrameBuffer, Self> {
        let Some(alignment) = self.alignment else { return Err(self) };
        let begin = self.begin - HEADER_SIZE;
        self.memory[begin..self.begin].copy_from_slice(header.bytes());
        Ok(FrameBuffer { memory: self.memory, begin, len: self.end - begin, alignment })
    }

    /// Plain memory, to be used again; or the embedder's, to be given back.
    pub(crate) fn into_unused(self) -> Result<Vec<u8>, FrameBuffer> {
        let Some(alignment) = self.alignment else { return Ok(self.memory) };
        let begin = self.begin - HEADER_SIZE;
        Err(FrameBuffer { memory: self.memory, begin, len: self.end - begin, alignment })
    }
}

/// A frame that lies elsewhere, in memory of the embedder's or in one of its own.
pub(crate) fn copied(header: &GenericHeader, body: &[u8], from: Option<&dyn FrameMemory>) -> FrameBuffer {
    let len = HEADER_SIZE + body.len();
    let mut buffer = from.map_or_else(|| FrameBuffer::new(len, OWN_ALIGNMENT), |from| provided(from, len));
    let (head, rest) = buffer.bytes_mut().split_at_mut(HEADER_SIZE);
    head.copy_from_slice(header.bytes());
    rest.copy_from_slice(body);
    buffer
}

/// Where the embedder gives no memory: the header's fields are aligned.
const OWN_ALIGNMENT: usize = 16;

fn provided(from: &dyn FrameMemory, len: usize) -> FrameBuffer {
    from.buffer(len).or_with_len(len)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// What is kept takes no more than twice its size.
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
            assert!(!body(len, None).is_oversized(), "it is used for the next one");
        }
    }

    #[test]
    fn a_buffer_is_aligned_and_padded_and_used_again() {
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

    /// A buffer that is just long enough is used, and comes back as it was given.
    #[test]
    fn the_embedders_buffer_is_used_and_comes_back() {
        let buffer = FrameBuffer::new(1024, 512);
        let lies_at = buffer.bytes().as_ptr();
        assert_eq!(buffer.or_with_len(1024).bytes().as_ptr(), lies_at);
        let unused = BodyMemory::given(&Aligned, 1000).into_unused().unwrap_err();
        assert_eq!((unused.bytes().len(), unused.capacity()), (HEADER_SIZE + 1000, 1536));
    }
}
