use bytes::Bytes;
use replink_transport::{SendCause, SendError};

/// The error that a `send` closure returns. It converts from [`SendError`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every case")]
pub enum Unsent {
    /// The link's send queue is full. Holds the body, to be sent when the queue drains.
    Full(Bytes),
    /// The link is down or closing, and may be about to be renewed. Holds the body.
    Gone(Bytes),
    /// The frame is invalid, or this replica's role may not send it.
    Refused(SendCause),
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
