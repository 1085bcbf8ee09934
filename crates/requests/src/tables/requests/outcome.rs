//! The options, results, errors and counters of [`Requests`](crate::tables::Requests).

use std::time::Instant;

use thiserror::Error;

use crate::RequestId;

/// The deadline and the flow-control window of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestOptions {
    pub(super) deadline: Instant,
    pub(super) window: u32,
}

impl RequestOptions {
    /// Requests a single-frame answer by `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self { deadline, window: 0 }
    }

    /// Allows the answer to be streamed, with at most `window` parts in flight: sent, but not yet
    /// [consumed](super::Requests::consumed).
    pub const fn parts(self, window: u32) -> Self {
        Self { window, ..self }
    }
}

/// The meaning of a reply frame, with the waiter of its request.
#[derive(PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Reply<'a, T> {
    /// The frame is the whole answer.
    Whole(T),
    /// The frame is one part of the answer, and others follow.
    Part {
        /// The request, which is still outstanding.
        request: RequestId,
        /// The part's index, from 0. Parts arrive in order.
        index: u32,
        /// The request's waiter.
        waiter: &'a mut T,
    },
    /// The frame is the last part of the answer.
    Last {
        /// The part's index.
        index: u32,
        /// The request's waiter.
        waiter: T,
    },
    /// The responder refused the request or aborted the stream.
    Refused {
        /// The application-defined reason code.
        reason: u32,
        /// The request's waiter.
        waiter: T,
    },
    /// The responder sent a part out of order or beyond the window. The request has ended.
    Broken {
        /// The request's waiter.
        waiter: T,
    },
}

/// The request table is full. Holds the waiter of the refused request.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("too many requests are outstanding")]
#[expect(clippy::exhaustive_structs, reason = "it only returns the caller's value")]
pub struct TooMany<T>(pub T);

/// The counters of [`Requests`](crate::tables::Requests). A started request that is in none of the six
/// outcome counters is outstanding.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct RequestStats {
    /// Requests that were started.
    pub started: u64,
    /// Requests that were answered completely.
    pub answered: u64,
    /// Requests that the responder refused or aborted.
    pub refused: u64,
    /// Requests that got a part out of order or beyond the window.
    pub broken: u64,
    /// Requests that were cancelled.
    pub cancelled: u64,
    /// Requests that reached their deadline.
    pub expired: u64,
    /// Requests that failed with their link.
    pub lost: u64,
    /// Replies to requests that have ended.
    pub late: u64,
    /// Replies meant for another table or an earlier process.
    pub foreign: u64,
    /// Replies that arrived on a different link than their request used.
    pub wrong_link: u64,
    /// Frames that were not valid replies.
    pub malformed: u64,
}
