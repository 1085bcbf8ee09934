//! [`Batch`]: a request with log entries that awaits its reply.

use std::future::ready;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use replink_tokio::{Bytes, PeerError};

use crate::error::CallError;
use crate::types::{Appended, Rejection, Types};

pub(crate) struct Batch<T: Types> {
    pub(crate) vote: T::Vote,
    pub(crate) prev: Option<T::LogId>,
    pub(crate) last: Option<T::LogId>,
    /// The number of entries.
    pub(crate) count: usize,
    /// The size of the request in bytes.
    pub(crate) size: usize,
    pub(crate) reply: PendingReply,
}

pub(crate) enum PendingReply {
    Sent(BoxFuture<'static, Result<Bytes, PeerError>>),
    /// The request has not been queued.
    Failed(std::future::Ready<CallError>),
}

impl<T: Types> Batch<T> {
    /// Returns a batch that yields `error` when its turn comes.
    pub(crate) fn failed(vote: T::Vote, error: CallError) -> Self {
        Self { vote, prev: None, last: None, count: 0, size: 0, reply: PendingReply::Failed(ready(error)) }
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.reply, PendingReply::Failed(_))
    }

    /// Polls for the reply. The caller drops the batch once this is ready.
    pub(crate) fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, CallError>> {
        match &mut self.reply {
            PendingReply::Sent(reply) => reply.poll_unpin(context).map_err(CallError::Peer),
            PendingReply::Failed(error) => error.poll_unpin(context).map(Err),
        }
    }

    /// Rejects a response about other entries, on which openraft would miscount a quorum or panic.
    pub(crate) fn check(&self, response: Appended<T>) -> Result<Appended<T>, CallError> {
        let is_valid = match &response {
            Ok(matching) => *matching == self.last,
            Err(Rejection::Conflict(missing)) => Some(missing) == self.prev.as_ref(),
            Err(Rejection::HigherVote(_)) => true,
        };
        if is_valid { Ok(response) } else { Err(CallError::Mismatch) }
    }
}
