//! Test frames for the third-party transports: the same frames that links carry, but in contiguous buffers.

use bytes::{Bytes, BytesMut};
use replink_bench::{Failure, Frames, Order};
use replink_transport::frame::{ClusterId, GenericHeader, HEADER_SIZE};

/// A generator of numbered, contiguous frames. It reuses one buffer and rewrites only the header, so that
/// building frames does not count against the transport.
pub(crate) struct NumberedFrames {
    frames: Frames,
    whole: Bytes,
    prefix: usize,
}

impl NumberedFrames {
    /// Creates a generator for frames of `size` bytes.
    pub(crate) fn new(size: usize) -> Self {
        Self::with_prefix(&[], size)
    }

    /// Like [`Self::new`], but adds a four-byte length prefix for use on byte streams.
    pub(crate) fn with_length(size: usize) -> Result<Self, Failure> {
        Ok(Self::with_prefix(&u32::try_from(size)?.to_be_bytes(), size))
    }

    fn with_prefix(prefix: &[u8], size: usize) -> Self {
        let frames = Frames::new(ClusterId([1; 16]), size);
        let mut whole = BytesMut::from(prefix);
        whole.extend_from_slice(&[0; HEADER_SIZE]);
        whole.extend_from_slice(&frames.body());
        Self { frames, whole: whole.freeze(), prefix: prefix.len() }
    }

    /// Returns the next frame.
    pub(crate) fn next(&mut self) -> &Bytes {
        let whole = std::mem::take(&mut self.whole);
        let mut own = whole.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        own[self.prefix..][..HEADER_SIZE].copy_from_slice(self.frames.header().bytes());
        self.frames.advance();
        self.whole = own.freeze();
        &self.whole
    }
}

/// Checks a received frame's sequence number and length, and returns its size.
pub(crate) fn check_frame(order: &mut Order, frame: &[u8]) -> Result<u64, Failure> {
    let header = frame.first_chunk::<HEADER_SIZE>().ok_or("frame is shorter than a header")?;
    let size = order.check(GenericHeader::view(header))?;
    if size == frame.len() as u64 { Ok(size) } else { Err("frame length does not match its header".into()) }
}

/// Writes consecutive frames into a caller-owned buffer, which can be passed to an asynchronous write and
/// reused.
pub(crate) struct Batch {
    frames: Frames,
}

impl Batch {
    /// Creates a generator for frames of `size` bytes.
    pub(crate) fn new(size: usize) -> Self {
        Self { frames: Frames::new(ClusterId([1; 16]), size) }
    }

    /// Allocates a buffer for as many frames as fit in `bytes`, but at least one. The bodies are already
    /// filled in.
    pub(crate) fn buffer(&self, bytes: usize) -> Vec<u8> {
        let size = self.frames.size();
        vec![7; (bytes / size).max(1) * size]
    }

    /// Writes the headers of the next frames into `buffer`.
    pub(crate) fn fill(&mut self, buffer: &mut [u8]) {
        for frame in buffer.chunks_exact_mut(self.frames.size()) {
            frame[..HEADER_SIZE].copy_from_slice(self.frames.header().bytes());
            self.frames.advance();
        }
    }
}

/// Finds frame boundaries in a byte stream that arrives in arbitrary chunks, and checks each header.
#[derive(Default)]
pub(crate) struct FrameScanner {
    order: Order,
    /// The bytes received so far of an incomplete header.
    partial_header: Vec<u8>,
    /// The size of the current frame.
    size: u64,
    /// The number of body bytes of the current frame still to arrive.
    missing: usize,
}

impl FrameScanner {
    /// Consumes `bytes`, and calls `on_frame` with the size of each frame that ends in them.
    pub(crate) fn take(&mut self, bytes: &[u8], mut on_frame: impl FnMut(u64)) -> Result<(), Failure> {
        let mut bytes = bytes;
        while !bytes.is_empty() {
            if self.missing == 0 {
                bytes = self.read_header(bytes)?;
                // The header is incomplete, so the frame's size is not known yet.
                if !self.partial_header.is_empty() {
                    return Ok(());
                }
            }
            let count = self.missing.min(bytes.len());
            bytes = &bytes[count..];
            self.missing -= count;
            if self.missing == 0 {
                on_frame(self.size);
            }
        }
        Ok(())
    }

    /// Consumes as much of a header as is available, and returns the remaining bytes.
    fn read_header<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Failure> {
        if self.partial_header.is_empty()
            && let Some((header, rest)) = bytes.split_first_chunk::<HEADER_SIZE>()
        {
            self.start_frame(header)?;
            return Ok(rest);
        }
        let (part, rest) = bytes.split_at((HEADER_SIZE - self.partial_header.len()).min(bytes.len()));
        self.partial_header.extend_from_slice(part);
        let whole: Option<[u8; HEADER_SIZE]> = self.partial_header.first_chunk().copied();
        if let Some(header) = whole {
            self.partial_header.clear();
            self.start_frame(&header)?;
        }
        Ok(rest)
    }

    fn start_frame(&mut self, header: &[u8; HEADER_SIZE]) -> Result<(), Failure> {
        self.size = self.order.check(GenericHeader::view(header))?;
        self.missing = usize::try_from(self.size)?.saturating_sub(HEADER_SIZE);
        Ok(())
    }
}
