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

/// A frame being received. Bytes after the frame are never requested, because they belong to the link's codec.
pub(super) struct Incoming {
    pub(super) step: Step,
    bytes: [u8; HEADER_SIZE],
    pub(super) received: usize,
}

/// A frame being written.
pub(super) struct Outgoing {
    pub(super) step: Step,
    bytes: [u8; HEADER_SIZE],
    written: usize,
}

impl Incoming {
    pub(super) fn new(step: Step) -> Self {
        Self { step, bytes: [0; HEADER_SIZE], received: 0 }
    }

    /// Returns the number of bytes still needed.
    pub(super) fn missing(&self) -> usize {
        HEADER_SIZE - self.received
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
    pub(super) fn bytes(&self) -> &[u8; HEADER_SIZE] {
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

impl Outgoing {
    pub(super) fn new(step: Step, bytes: &[u8; HEADER_SIZE]) -> Self {
        Self { step, bytes: *bytes, written: 0 }
    }

    /// Returns the bytes not yet written.
    pub(super) fn remaining(&self) -> &[u8] {
        &self.bytes[self.written..]
    }

    pub(super) fn is_written(&self) -> bool {
        self.written == HEADER_SIZE
    }

    /// Marks `count` more bytes as written.
    ///
    /// # Panics
    ///
    /// Panics if fewer than `count` bytes remain.
    pub(super) fn advance(&mut self, count: usize) {
        assert!(count <= self.remaining().len(), "the caller wrote more bytes than were offered");
        self.written += count;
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

/// Requests a write until `outgoing` is complete, and then a read for `incoming`.
pub(super) fn write_then_read<'a, L>(
    link: &'a mut L,
    outgoing: &'a Outgoing,
    incoming: &Incoming,
) -> Want<'a, L> {
    if outgoing.is_written() {
        Want::Read { link, at_most: incoming.missing() }
    } else {
        Want::Write { link, bytes: outgoing.remaining() }
    }
}
