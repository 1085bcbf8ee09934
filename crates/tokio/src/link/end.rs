//! The errors of a [`FramedLink`](crate::FramedLink).

use std::io;
use std::time::Duration;

use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::Peer;
use replink_transport::internals::is_answer;
use replink_transport::live;
use replink_transport::{InboundError, SendError};
use thiserror::Error;

/// The reason why a link delivers no more frames.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum LinkEnd {
    /// The peer said goodbye with this reason (section 4). Some reasons blame this end; see
    /// [`LinkEnd::is_graceful`].
    ///
    /// All of its frames were delivered. The peer's stream has ended too, or `heartbeat_timeout` has passed,
    /// so dropping the link now discards no data in flight.
    #[error("peer left: {0}")]
    Left(GoodbyeReason),
    /// The connection ended without a goodbye, so the peer counts as lost (section 4). Version 1 peers always
    /// end this way.
    #[error("peer closed the connection without a goodbye")]
    Closed,
    /// The connection ended in the middle of a frame.
    #[error("peer closed the connection in the middle of a frame")]
    Truncated,
    /// The peer was pinged but stayed silent for `heartbeat_timeout`.
    #[error("{}", live::LinkEnd::Silent(*.0))]
    Silent(Duration),
    /// This end began to close, and the peer's goodbye did not arrive within `heartbeat_timeout`.
    #[error("peer did not answer our goodbye within {0:?}")]
    Unanswered(Duration),
    /// The peer violated the protocol and was sent a goodbye, or it sent a late reject
    /// ([H-9](crate::transport::protocol#h-9)).
    #[error(transparent)]
    Violation(#[from] InboundError),
    /// The connection failed.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// An earlier call already returned the reason.
    #[error("the link has already ended")]
    Over,
}

impl LinkEnd {
    /// Returns whether the peer has left with a goodbye that reports no fault
    /// ([C-3](crate::transport::protocol#c-3)).
    ///
    /// After a goodbye such as `frame_too_large`, the peer has discarded a frame of this end and all that
    /// followed it.
    pub fn is_graceful(&self) -> bool {
        matches!(self, Self::Left(reason) if live::LinkEnd::Left(*reason).is_graceful())
    }

    /// See [`is_answer`].
    pub(super) fn is_answer(&self, peer: &Peer) -> bool {
        match *self {
            Self::Left(reason) => is_answer(&live::LinkEnd::Left(reason), peer),
            Self::Closed => is_answer(&live::LinkEnd::Closed, peer),
            _ => false,
        }
    }

    pub(super) fn of(end: live::LinkEnd) -> Self {
        match end {
            live::LinkEnd::Left(reason) => Self::Left(reason),
            live::LinkEnd::Closed => Self::Closed,
            live::LinkEnd::Truncated => Self::Truncated,
            live::LinkEnd::Silent(silence) => Self::Silent(silence),
            live::LinkEnd::Unanswered(limit) => Self::Unanswered(limit),
            live::LinkEnd::Violation(error) => Self::Violation(error),
            live::LinkEnd::Io(error) => Self::Io(error),
            live::LinkEnd::Over => Self::Over,
            other => Self::Io(io::Error::other(other)),
        }
    }
}

/// The reason why a frame was not sent.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum SendFailure {
    /// The frame is invalid, the queue is full, or the link is closing. The error returns the frame.
    #[error(transparent)]
    Refused(#[from] SendError),
    /// The connection failed or a graceful close timed out, and the queued frames are lost.
    #[error("connection failed while sending: {0}")]
    Failed(io::ErrorKind),
}
