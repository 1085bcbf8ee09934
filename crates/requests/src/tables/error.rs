//! The errors that the requesting and the responding side share.

use std::fmt;

use bytes::Bytes;
use replink_transport::{SendCause, SendError};
use thiserror::Error;

use crate::payload_len::PayloadLen;

/// The reason why a frame matches no request or stream. Frames can be late, so this is no reason to close the
/// link.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Unmatched {
    /// The stream has ended, or the request was cancelled, has failed or was already answered.
    #[error("the frame refers to a request or stream that has ended")]
    Late,
    /// The frame is for another table. After a hot upgrade it may be for the previous process; pass it to
    /// [`Requests::cancel_foreign`](crate::tables::Requests::cancel_foreign) then.
    #[error("the frame refers to no request of this process")]
    Foreign,
    /// The request was sent on another link.
    #[error("the frame refers to a request that was sent on another link")]
    WrongLink,
    /// The frame has the wrong command or an invalid mark.
    #[error("the frame is not a valid request or reply")]
    Malformed,
}

/// The error that a `send` closure returns. It converts from [`SendError`].
#[derive(Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every case")]
pub enum Unsent {
    /// The link's send queue is full. Holds the body, to be sent when the queue drains.
    Full(Bytes),
    /// The link is down or closing, and may be about to be renewed. Holds the body.
    Gone(Bytes),
    /// The frame is invalid, or this replica's role may not send it.
    Refused(SendCause),
}

impl fmt::Debug for Unsent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full(body) => f.debug_tuple("Full").field(&PayloadLen(body)).finish(),
            Self::Gone(body) => f.debug_tuple("Gone").field(&PayloadLen(body)).finish(),
            Self::Refused(cause) => f.debug_tuple("Refused").field(cause).finish(),
        }
    }
}

impl From<SendError> for Unsent {
    fn from(error: SendError) -> Self {
        match error.cause() {
            cause if cause.is_backpressure() => Self::Full(error.into_frame().1),
            cause if cause.is_gone() => Self::Gone(error.into_frame().1),
            cause => Self::Refused(cause),
        }
    }
}
