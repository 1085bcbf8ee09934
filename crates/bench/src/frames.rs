//! Generates numbered test frames, and checks their order on arrival.

use bytes::Bytes;
use replink_transport::frame::{ClusterId, Command, GenericHeader, HEADER_SIZE};

use crate::Failure;

/// A generator of equal-sized frames. All share one body, and each header has a sequence number in `view`.
#[derive(Clone, Debug)]
pub(crate) struct Frames {
    header: GenericHeader,
    body: Bytes,
    next: u32,
    headers: Vec<GenericHeader>,
}

/// The most headers that [`Frames::upcoming`] prepares at once.
const BATCH_MAX: usize = 64;

impl Frames {
    /// Creates a generator for frames of `size` bytes, including the header. A smaller `size` gives a bare
    /// header.
    pub(crate) fn new(cluster: ClusterId, size: usize) -> Self {
        let body = vec![7; size.saturating_sub(HEADER_SIZE)];
        let header = GenericHeader::new(cluster, Command::PREPARE, body.len());
        Self { header, body: Bytes::from(body), next: 0, headers: Vec::new() }
    }

    /// Returns the header of the next frame.
    #[inline]
    pub(crate) fn header(&mut self) -> GenericHeader {
        self.header.view = self.next.into();
        self.header
    }

    /// Returns the shared body without copying it.
    #[inline]
    pub(crate) fn body(&self) -> Bytes {
        self.body.clone()
    }

    /// Returns the size of each frame in bytes.
    pub(crate) fn size(&self) -> usize {
        HEADER_SIZE + self.body.len()
    }

    /// Moves on to the next frame. Call this once the current frame has been sent or queued.
    #[inline]
    pub(crate) fn advance(&mut self) {
        self.advance_by(1);
    }

    /// Returns the next frames without advancing: at least one, and otherwise at most `bytes` in total.
    ///
    /// The headers are built beforehand, as they would be in an application that forwards existing frames.
    pub(crate) fn upcoming(&mut self, bytes: usize) -> impl Iterator<Item = (&GenericHeader, Bytes)> {
        let count = (bytes / self.size()).clamp(1, BATCH_MAX);
        self.headers.resize(count, self.header);
        for (header, number) in self.headers.iter_mut().zip(self.next..) {
            header.view = number.into();
        }
        self.headers.iter().map(|header| (header, self.body.clone()))
    }

    /// Moves on by `count` frames.
    pub(crate) fn advance_by(&mut self, count: u32) {
        self.next = self.next.wrapping_add(count);
    }
}

/// Checks that the frames from a [`Frames`] generator arrive in sequence.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Order {
    next: u32,
}

impl Order {
    /// Checks the next header, and returns its frame's size in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the command or the sequence number is not the expected one.
    #[inline]
    pub(crate) fn check(&mut self, header: &GenericHeader) -> Result<u64, Failure> {
        let number = header.view.get();
        if header.command != Command::PREPARE || number != self.next {
            return Err(format!("received frame {number}, expected frame {}", self.next).into());
        }
        self.next = self.next.wrapping_add(1);
        Ok(u64::from(header.size.get()))
    }
}
