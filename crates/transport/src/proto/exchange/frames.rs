//! Buffers for handshake frames that are partly received or partly written.

use std::io;

use replink_frame::HEADER_SIZE;

use super::{Step, StreamError, Want};

/// Why a connection failed.
pub(super) enum Cause {
    TimedOut,
    Closed,
    Failed(io::Error),
}

/// A frame or a KEM record being received. Bytes after it are never requested, because they belong to the
/// link's codec.
pub(super) struct Incoming<const LEN: usize = HEADER_SIZE> {
    pub(super) step: Step,
    bytes: [u8; LEN],
    pub(super) received: usize,
}

/// A frame or a KEM record being written.
pub(super) struct Outgoing<const LEN: usize = HEADER_SIZE> {
    pub(super) step: Step,
    bytes: [u8; LEN],
    written: usize,
}

impl<const LEN: usize> Incoming<LEN> {
    pub(super) fn new(step: Step) -> Self {
        Self { step, bytes: [0; LEN], received: 0 }
    }

    /// Returns the number of bytes still needed.
    pub(super) fn missing(&self) -> usize {
        LEN - self.received
    }

    /// Appends received bytes and returns whether the frame is now complete.
    ///
    /// # Panics
    ///
    /// Panics if `bytes` extends past the frame, since the excess would be lost.
    pub(super) fn append(&mut self, bytes: &[u8]) -> bool {
        assert!(bytes.len() <= self.missing(), "the caller read more bytes than were requested");
        self.bytes[self.received..][..bytes.len()].copy_from_slice(bytes);
        self.received += bytes.len();
        self.missing() == 0
    }

    /// Returns the frame, padded with zeros if it is incomplete.
    pub(super) fn bytes(&self) -> &[u8; LEN] {
        &self.bytes
    }

    /// Returns the error for a connection that failed while this frame was being received.
    pub(super) fn error(&self, cause: Cause) -> StreamError {
        let Self { step, received, .. } = *self;
        match cause {
            Cause::TimedOut => StreamError::TimedOut { step, received },
            Cause::Closed => StreamError::Closed { step, received },
            Cause::Failed(source) => StreamError::Io { step, source },
        }
    }
}

impl<const LEN: usize> Outgoing<LEN> {
    pub(super) fn new(step: Step, bytes: &[u8; LEN]) -> Self {
        Self { step, bytes: *bytes, written: 0 }
    }

    /// Returns the bytes not yet written.
    pub(super) fn remaining(&self) -> &[u8] {
        &self.bytes[self.written..]
    }

    pub(super) fn is_written(&self) -> bool {
        self.written == LEN
    }

    /// Marks `count` more bytes as written, and returns whether all now are.
    ///
    /// # Panics
    ///
    /// Panics if fewer than `count` bytes remain.
    pub(super) fn advance(&mut self, count: usize) -> bool {
        assert!(count <= self.remaining().len(), "the caller wrote more bytes than were offered");
        self.written += count;
        self.is_written()
    }

    /// Returns the error for a connection that failed while this frame was being written.
    pub(super) fn error(&self, cause: Cause) -> StreamError {
        let step = self.step;
        match cause {
            Cause::TimedOut => StreamError::NotTaken { step },
            Cause::Closed => StreamError::Io { step, source: io::ErrorKind::WriteZero.into() },
            Cause::Failed(source) => StreamError::Io { step, source },
        }
    }
}

impl StreamError {
    /// Returns the error for a connection that failed while the KEM records were exchanged.
    pub(super) fn in_kem_records(cause: Cause) -> Self {
        let source = match cause {
            // The three frames have passed, and these records are four times as large.
            Cause::TimedOut => io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out; the peer's process is slow or hangs, or the path's MTU is below 1,280 bytes and \
                 the network drops larger packets",
            ),
            other => other.into_error(),
        };
        Self::KemRecords { source }
    }
}

impl Cause {
    pub(super) fn into_error(self) -> io::Error {
        match self {
            Self::TimedOut => io::ErrorKind::TimedOut.into(),
            Self::Closed => io::ErrorKind::UnexpectedEof.into(),
            Self::Failed(source) => source,
        }
    }
}

/// Requests a write until `outgoing` is complete, and then a read for `incoming`.
pub(super) fn write_then_read<'a, L, const OUT: usize, const IN: usize>(
    link: &'a mut L,
    outgoing: &'a Outgoing<OUT>,
    incoming: &Incoming<IN>,
) -> Want<'a, L> {
    if outgoing.is_written() {
        // `Want::Read` promises this bound, so callers may have buffers of that size.
        Want::Read { link, at_most: incoming.missing().min(HEADER_SIZE) }
    } else {
        Want::Write { link, bytes: outgoing.remaining() }
    }
}
