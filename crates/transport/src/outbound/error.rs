use std::{fmt, io};

use bytes::Bytes;
use replink_frame::{Command, FrameError, GenericHeader};
use thiserror::Error;

/// A frame that was not queued, given back.
#[derive(Clone, PartialEq, Eq)]
pub struct SendError(Box<Refused>);

#[derive(Clone, PartialEq, Eq)]
struct Refused {
    header: GenericHeader,
    body: Bytes,
    cause: SendCause,
}

/// Why a frame was not queued: each cause is exactly one of [backpressure](SendCause::is_backpressure),
/// [a link that is gone](SendCause::is_gone) and [misuse](SendCause::is_misuse).
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SendCause {
    /// The link's queue is full: the peer reads more slowly than we send. Try again later, or
    /// drop the frame.
    #[error("backpressure: {frames} frames and {bytes} bytes wait to be written on this link")]
    Backpressure {
        /// Frames in the queue.
        frames: usize,
        /// Bytes in the queue.
        bytes: u64,
    },
    /// No link may carry such a header. The caller is at fault.
    #[error("the frame's header is not valid: {0}")]
    Frame(#[from] FrameError),
    /// The header announces another body than is there. The caller is at fault.
    #[error("the header announces a body of {announced} bytes, {given} were given")]
    BodyLength {
        /// `size - 256`.
        announced: usize,
        /// The body's length.
        given: usize,
    },
    /// The role of this replica may not send such a frame; its peers would end the link.
    #[error("this replica's role may not send {0}; check its role in cluster.nodes")]
    Denied(Command),
    /// No link to this replica is up on this lane.
    #[error("no link to this replica is up on this lane")]
    NotConnected,
    /// There never is such a link: to this replica itself, or on a lane that the configuration has not. The caller is at
    /// fault.
    #[error("a replica has no link to itself, nor on a lane that is not below cluster.link.lanes")]
    NoSuchLink,
    /// A goodbye is queued on this link, or written: nothing goes out behind it.
    #[error("the link is being left: nothing goes out behind the goodbye")]
    Leaving,
    /// We have closed the link.
    #[error("the link is closed")]
    Closed,
    /// [`SharedOutbound::take_for_hand_off`](super::SharedOutbound::take_for_hand_off) has taken the
    /// queue: who has it now sends on this link.
    #[error("the link was handed off")]
    HandedOff,
    /// The connection failed while it was written to.
    #[error("the connection failed while sending: {0}")]
    Failed(io::ErrorKind),
}

impl SendCause {
    /// Whether the same frame may be sent on the same link later: [`SendCause::Backpressure`].
    pub fn is_backpressure(&self) -> bool {
        matches!(self, Self::Backpressure { .. })
    }

    /// Whether there is no link that could take it, or none any more: what was sent on it before may be lost, and
    /// the next link to the peer is a new beginning.
    pub fn is_gone(&self) -> bool {
        match self {
            Self::NotConnected | Self::Leaving | Self::Closed | Self::HandedOff | Self::Failed(_) => true,
            Self::Backpressure { .. }
            | Self::Frame(_)
            | Self::BodyLength { .. }
            | Self::Denied(_)
            | Self::NoSuchLink => false,
        }
    }

    /// Whether the caller is at fault: no link takes such a frame from this replica, however often it is tried.
    pub fn is_misuse(&self) -> bool {
        !self.is_backpressure() && !self.is_gone()
    }
}

impl SendError {
    /// A frame that was not sent for this reason.
    pub fn new(header: GenericHeader, body: Bytes, cause: SendCause) -> Self {
        Self(Box::new(Refused { header, body, cause }))
    }

    /// Why.
    pub fn cause(&self) -> SendCause {
        self.0.cause
    }

    /// Whether the same frame may be sent on the same link later.
    pub fn is_backpressure(&self) -> bool {
        self.cause().is_backpressure()
    }

    /// Whether there is no link that could take it, or none any more.
    pub fn is_gone(&self) -> bool {
        self.cause().is_gone()
    }

    /// Whether the caller is at fault.
    pub fn is_misuse(&self) -> bool {
        self.cause().is_misuse()
    }

    /// The frame, as it was given.
    pub fn into_frame(self) -> (GenericHeader, Bytes) {
        (self.0.header, self.0.body)
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} not sent: {}", self.0.header.command, self.0.cause)
    }
}

impl fmt::Debug for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SendError").field(&self.0.cause).finish()
    }
}

impl std::error::Error for SendError {}

#[cfg(test)]
mod tests {

    use replink_frame::ClusterId;

    use super::*;

    #[test]
    fn every_cause_is_of_one_kind() {
        let backpressure = SendCause::Backpressure { frames: 1, bytes: 256 };
        let gone = [
            SendCause::NotConnected,
            SendCause::Leaving,
            SendCause::Closed,
            SendCause::HandedOff,
            SendCause::Failed(io::ErrorKind::BrokenPipe),
        ];
        let misuse = [SendCause::BodyLength { announced: 1, given: 2 }, SendCause::Denied(Command::PREPARE)];
        let kinds = |cause: SendCause| (cause.is_backpressure(), cause.is_gone(), cause.is_misuse());
        assert_eq!(kinds(backpressure), (true, false, false));
        assert!(gone.into_iter().all(|cause| kinds(cause) == (false, true, false)));
        assert!(misuse.into_iter().all(|cause| kinds(cause) == (false, false, true)));
        for cause in [backpressure, gone[0], misuse[0]] {
            let error = SendError::new(
                GenericHeader::new(ClusterId([1; 16]), Command::PREPARE, 0),
                Bytes::new(),
                cause,
            );
            assert_eq!((error.is_backpressure(), error.is_gone(), error.is_misuse()), kinds(cause));
        }
    }
}
