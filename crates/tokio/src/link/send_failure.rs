//! [`SendFailure`], the error of a [`FramedLink`](crate::FramedLink)'s sending side.

use std::io;

use replink_transport::SendError;
use thiserror::Error;

/// The reason why a frame was not sent.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum SendFailure {
    /// The frame is invalid, the queue is full, or the link is closing. The error returns the frame.
    #[error(transparent)]
    Refused(#[from] SendError),
    /// The connection failed, or a graceful close got no answer, which is [`io::ErrorKind::TimedOut`]. Frames
    /// may have been lost.
    #[error("connection failed while sending: {0}")]
    Failed(io::ErrorKind),
}
