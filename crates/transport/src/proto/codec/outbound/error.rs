//! The errors for frames that cannot be queued.

use std::{fmt, io};

use bytes::Bytes;
use replink_frame::{Command, FrameError, GenericHeader};
use thiserror::Error;

/// An error that returns a frame that was not queued, together with the cause.
#[derive(Clone, PartialEq, Eq)]
pub struct SendError(Box<Refused>);

#[derive(Clone, PartialEq, Eq)]
struct Refused {
    header: GenericHeader,
    body: Bytes,
    cause: SendCause,
}

/// The reason why a frame was not queued. Each cause belongs to exactly one class:
/// [backpressure](SendCause::is_backpressure), [no link](SendCause::is_gone) or
/// [misuse](SendCause::is_misuse).
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SendCause {
    /// The send queue is full because the peer is not reading fast enough. Retry later or drop the frame.
    #[error("backpressure: {frames} frames and {bytes} bytes are already queued on this link")]
    Backpressure {
        /// The number of queued frames.
        frames: usize,
        /// The number of queued bytes.
        bytes: u64,
    },
    /// The frame exceeds the link's `cluster.link.max_frame_size`, or the caller has built an invalid header.
    #[error(fmt = explain_frame_error)]
    Frame(#[from] FrameError),
    /// The header's size does not match the body. This is a bug in the caller.
    #[error("the header announces a body of {announced} bytes, but {given} were given")]
    BodyLength {
        /// The body length according to the header, `size - 256`.
        announced: usize,
        /// The actual body length.
        given: usize,
    },
    /// This replica's role may not send the command. The peer would close the link.
    #[error("this replica's role may not send {0}; check its role in cluster.nodes")]
    Denied(Command),
    /// No link to the replica is up on this lane.
    #[error("no link to this replica is up on this lane")]
    NotConnected,
    /// The destination is the local replica, or a lane that is not configured. This is a bug in the caller.
    #[error(
        "no such link: the destination must be another replica, on a lane below cluster.link.lanes; \
         links of version 1 or without a key have only lane 0"
    )]
    NoSuchLink,
    /// The link is closing gracefully. No frame may follow its goodbye.
    #[error("the link is closing, and no frame may follow its goodbye")]
    Leaving,
    /// This side has closed the link.
    #[error("the link is closed")]
    Closed,
    /// A hand-off has moved the queue to a new owner.
    #[error("the link was handed off")]
    HandedOff,
    /// A write to the connection failed.
    #[error("the connection failed while sending: {0}")]
    Failed(io::ErrorKind),
    /// The frame is a reply for `To::back`, and its link has been replaced by one that does not continue it,
    /// as after a restart of the peer. No retry can succeed, so drop the reply.
    #[error("the link of this reply has been replaced by one that does not continue it; drop the reply")]
    StaleReply,
}

/// The link stays up after a frame that is too large, so this message must name the setting.
fn explain_frame_error(error: &FrameError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error {
        FrameError::Size { found, limit } if found > limit => write!(
            f,
            "the frame has {found} bytes, but the limit is {limit}; split the frame, or raise \
             cluster.link.max_frame_size on all replicas, which applies only to new links"
        ),
        _ => write!(f, "the frame's header is not valid: {error}"),
    }
}

impl SendCause {
    /// Returns whether the frame may be retried later on the same link: [`SendCause::Backpressure`].
    pub fn is_backpressure(&self) -> bool {
        matches!(self, Self::Backpressure { .. })
    }

    /// Returns whether the link is not up or has ended.
    ///
    /// That is also the case for a moment in some renewals, after which no `Down` follows. So keep the frame
    /// for the next link, unless the cause is [`SendCause::StaleReply`]. Only a `Down` says that earlier
    /// frames may have been lost.
    pub fn is_gone(&self) -> bool {
        match self {
            Self::NotConnected
            | Self::Leaving
            | Self::Closed
            | Self::HandedOff
            | Self::Failed(_)
            | Self::StaleReply => true,
            Self::Backpressure { .. }
            | Self::Frame(_)
            | Self::BodyLength { .. }
            | Self::Denied(_)
            | Self::NoSuchLink => false,
        }
    }

    /// Returns whether the caller made a mistake, so that a retry can never succeed.
    pub fn is_misuse(&self) -> bool {
        !self.is_backpressure() && !self.is_gone()
    }
}

impl SendError {
    /// Creates an error that returns the given frame.
    pub fn new(header: GenericHeader, body: Bytes, cause: SendCause) -> Self {
        Self(Box::new(Refused { header, body, cause }))
    }

    /// Returns the reason why the frame was not queued.
    pub fn cause(&self) -> SendCause {
        self.0.cause
    }

    /// Returns whether the frame may be retried later on the same link.
    pub fn is_backpressure(&self) -> bool {
        self.cause().is_backpressure()
    }

    /// Returns whether the link is not up or has ended. See [`SendCause::is_gone`].
    pub fn is_gone(&self) -> bool {
        self.cause().is_gone()
    }

    /// Returns whether the caller made a mistake, so that a retry can never succeed.
    pub fn is_misuse(&self) -> bool {
        self.cause().is_misuse()
    }

    /// Returns the unchanged frame.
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
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for SendError {}

#[cfg(test)]
mod tests {

    use replink_frame::ClusterId;

    use super::*;

    #[test]
    fn every_cause_belongs_to_exactly_one_class() {
        let backpressure = SendCause::Backpressure { frames: 1, bytes: 256 };
        let gone = [
            SendCause::NotConnected,
            SendCause::Leaving,
            SendCause::Closed,
            SendCause::HandedOff,
            SendCause::Failed(io::ErrorKind::BrokenPipe),
            SendCause::StaleReply,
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
