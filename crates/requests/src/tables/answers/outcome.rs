//! The limits, results, errors and counters of [`Answers`](crate::tables::Answers).

use std::fmt;

use bytes::Bytes;
use replink_frame::ClusterId;
use replink_transport::SendCause;
use thiserror::Error;

use crate::mark::{Key, Mark};
use crate::payload_len::PayloadLen;
use crate::tables::Route;

/// The per-link limits of [`Answers`](crate::tables::Answers).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AnswerLimits {
    /// The maximum number of answers in a link's backlog, which is in addition to its send queue.
    pub kept_frames: usize,
    /// The maximum size of a link's backlog in bytes, including headers. An empty backlog accepts one answer
    /// of any size.
    pub kept_bytes: usize,
    /// The maximum number of active streams per link, so that a stalled peer cannot starve the others.
    pub streams: usize,
}

impl Default for AnswerLimits {
    /// Allows each link a backlog of 4096 answers and 32 MiB, and 64 streams.
    fn default() -> Self {
        Self { kept_frames: 4096, kept_bytes: 32 << 20, streams: 64 }
    }
}

impl AnswerLimits {
    /// Sets the backlog limits of each link.
    pub fn kept(self, frames: usize, bytes: usize) -> Self {
        Self { kept_frames: frames, kept_bytes: bytes, ..self }
    }

    /// Sets the stream limit of each link.
    pub fn streams(self, streams: usize) -> Self {
        Self { streams, ..self }
    }
}

/// The meaning of a frame from a requester.
#[derive(PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RequestFrame {
    /// A new request.
    Question(IncomingRequest),
    /// The requester has consumed parts, so this stream may be able to continue.
    More(StreamId),
    /// The requester wants no more parts, so this stream has ended.
    Stopped(StreamId),
}

/// A request that has not been answered yet. It can be stored or sent to another thread. If it is dropped,
/// the requester waits until its deadline.
#[derive(PartialEq, Eq, Debug)]
#[must_use = "the requester is waiting for an answer"]
pub struct IncomingRequest {
    route: Route,
    mark: Mark,
    cluster: ClusterId,
}

impl IncomingRequest {
    pub(super) fn new(route: Route, mark: Mark, cluster: ClusterId) -> Self {
        Self { route, mark, cluster }
    }

    /// Returns the route on which the request arrived.
    pub fn route(&self) -> Route {
        self.route
    }

    /// Returns how many parts may be in flight. 0 means that the answer must be a single frame.
    pub fn window(&self) -> u32 {
        self.mark.value
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub(super) fn key(&self) -> Key {
        self.mark.key
    }

    pub(super) fn mark(&self, value: u32, kind: u8) -> Mark {
        Mark { key: self.mark.key, value, kind }
    }
}

/// The outcome of sending an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every case")]
pub enum Answered {
    /// The answer is in the link's send queue.
    Sent,
    /// The answer is in the backlog, and is sent when the link drains.
    Kept,
    /// The link is down, so the answer was dropped and counted.
    Dropped,
}

/// An answer that could not be sent or kept. The error returns it to the caller.
#[derive(PartialEq, Eq, Error)]
#[error("the answer was not sent: {}", self.0.cause)]
pub struct Unanswered(Box<UnansweredParts>);

#[derive(PartialEq, Eq)]
struct UnansweredParts {
    request: IncomingRequest,
    body: Bytes,
    cause: UnansweredCause,
}

impl Unanswered {
    pub(super) fn new(request: IncomingRequest, body: Bytes, cause: UnansweredCause) -> Self {
        Self(Box::new(UnansweredParts { request, body, cause }))
    }

    /// Returns the cause.
    pub fn cause(&self) -> UnansweredCause {
        self.0.cause
    }

    /// Returns the request and the answer's body. The body is empty if the cause is
    /// [`UnansweredCause::Unsendable`], which consumes it.
    pub fn into_parts(self) -> (IncomingRequest, Bytes) {
        (self.0.request, self.0.body)
    }
}

impl fmt::Debug for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UnansweredParts { request, body, cause } = &*self.0;
        f.debug_struct("Unanswered")
            .field("request", request)
            .field("body", &PayloadLen(body))
            .field("cause", cause)
            .finish()
    }
}

/// The reason why an answer was not accepted.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum UnansweredCause {
    /// The link's backlog is full.
    #[error("the link's send queue and its backlog of answers are both full")]
    TooManyKept,
    /// The frame is invalid. This is a caller error.
    #[error(transparent)]
    Unsendable(SendCause),
}

/// The reason why a part of a stream was not sent.
#[derive(Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PartError {
    /// The window or the send queue is full. Holds the body.
    #[error("the stream's window or the link's send queue is full")]
    Wait(Bytes),
    /// The stream has ended, for example because its link went down or the requester stopped it.
    #[error("the stream has ended")]
    Over,
    /// The frame is invalid. This is a caller error. The stream stays active, and can be continued or
    /// aborted.
    #[error(transparent)]
    Unsendable(SendCause),
}

impl fmt::Debug for PartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait(body) => f.debug_tuple("Wait").field(&PayloadLen(body)).finish(),
            Self::Over => f.write_str("Over"),
            Self::Unsendable(cause) => f.debug_tuple("Unsendable").field(cause).finish(),
        }
    }
}

/// The counters of [`Answers`](crate::tables::Answers).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct AnswerStats {
    /// Requests received.
    pub asked: u64,
    /// Answers and refusals passed to their link, directly or from the backlog.
    pub answered: u64,
    /// Answers and refusals that entered a backlog.
    pub kept: u64,
    /// Answers and refusals that were dropped, usually because their link was down.
    pub dropped: u64,
    /// Streams started. Those not in one of the next four counters are active.
    pub streams: u64,
    /// Streams whose last part was sent.
    pub streams_finished: u64,
    /// Streams that the requester stopped.
    pub streams_stopped: u64,
    /// Streams that this end aborted.
    pub streams_broken: u64,
    /// Streams that ended with their link.
    pub streams_lost: u64,
    /// Parts passed to their link.
    pub parts: u64,
    /// Frames that referred to a stream that had ended.
    pub late: u64,
    /// Frames that were not valid requests.
    pub malformed: u64,
}

/// Identifies a stream within its [`Answers`](super::Answers). Ids are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StreamId(pub(super) u64);

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream {}", self.0)
    }
}
