//! [`Pipeline`]: the sending side of one `stream_append` call.
//!
//! Each batch is an ordinary request. The link delivers requests in order, and the pipeline takes their
//! replies in the same order. It ends at the first failure, so openraft never sees the reply to a batch that
//! followed a lost one.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{BoxFuture, Fuse};
use futures_util::{FutureExt, Stream, StreamExt};
use replink_tokio::HistoryId;

use crate::batch::Batch;
use crate::error::CallError;
use crate::sender::{Envelope, Sender};
use crate::types::{Append, Appended, Rejection, Types};
use crate::wire::{IN_FLIGHT_BYTES_MAX, Kind};

/// The number of requests that may await their reply. Further entries collect into larger batches meanwhile.
const IN_FLIGHT_REQUESTS_MAX: usize = 32;

/// A batch that has no response.
pub struct FailedBatch<T: Types> {
    pub error: CallError,
    pub vote: T::Vote,
    pub timeout: Duration,
}

pub struct Pipeline<'a, T: Types, I> {
    sender: &'a mut Sender<T::NodeId>,
    envelope: Envelope,
    /// The history when the stream began. Every batch names it.
    history: Option<HistoryId>,
    /// `None` once it has ended, or a batch has failed.
    input: Option<I>,
    /// The last request from `input` if it has unsent entries, and the number of its entries that have been
    /// sent.
    unsent: Option<(Append<T>, usize)>,
    in_flight: VecDeque<Batch<T>>,
    in_flight_bytes: usize,
    /// The limit on the length of `in_flight`.
    requests_max: usize,
    /// Ends when the group's `Raft` has stopped.
    stopped: Fuse<BoxFuture<'static, ()>>,
}

impl<'a, T: Types, I: Stream<Item = Append<T>> + Unpin> Pipeline<'a, T, I> {
    /// Creates the pipeline for requests of `kind`, for which openraft has `suggested` a time limit.
    pub fn new(sender: &'a mut Sender<T::NodeId>, kind: Kind, suggested: Duration, input: I) -> Self {
        // The batches behind an undecodable one would still reach the follower's `Raft`, and act as
        // heartbeats there.
        let requests_max = if sender.is_refused() { 1 } else { IN_FLIGHT_REQUESTS_MAX };
        Self {
            requests_max,
            stopped: sender.target.router.group_stopped(sender.target.group).fuse(),
            history: sender.target.history(),
            envelope: sender.open_stream(kind, suggested),
            sender,
            input: Some(input),
            unsent: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// Sends what the limits allow, and returns the response to the oldest batch.
    pub fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Appended<T>, FailedBatch<T>>>> {
        while self.in_flight.len() < self.requests_max && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX {
            let Some((rpc, sent)) = self.next_unsent(context) else { break };
            self.send_batch(rpc, sent, context);
        }
        // openraft reads the responses to the end even after a shutdown, and keeps its log open meanwhile. A
        // paused cluster or a frozen peer gives none, so a successor could not open that log until
        // the time limit.
        if self.stopped.poll_unpin(context).is_ready() {
            self.stop_sending();
            self.in_flight.clear();
        }
        let Some(batch) = self.in_flight.front_mut() else {
            return if self.input.is_some() { Poll::Pending } else { Poll::Ready(None) };
        };
        let response = ready!(self.sender.poll_batch(batch, context));
        let timeout = self.envelope.timeout;
        let response = response.map_err(|error| FailedBatch { error, vote: batch.vote.clone(), timeout });
        self.in_flight_bytes -= batch.size;
        self.in_flight.pop_front();
        // A heartbeat follows the last entry that the node has acknowledged.
        if let (Kind::Heartbeat, Ok(Err(Rejection::Conflict(lost)))) = (self.envelope.kind, &response) {
            self.sender.target.report_log_reversion(lost);
        }
        if !matches!(response, Ok(Ok(_))) {
            self.stop_sending();
            self.in_flight.clear();
        } else if self.requests_max == 1 && !self.sender.is_refused() {
            self.requests_max = IN_FLIGHT_REQUESTS_MAX;
        }
        Poll::Ready(Some(response))
    }

    fn next_unsent(&mut self, context: &mut Context<'_>) -> Option<(Append<T>, usize)> {
        if self.unsent.is_some() {
            return self.unsent.take();
        }
        // The peer would take a batch with another history for a new stream, which could overtake this one.
        // So this one ends, and openraft opens the next when it has all responses.
        if self.history != self.sender.target.history() {
            self.input = None;
        }
        let Poll::Ready(next) = self.input.as_mut()?.poll_next_unpin(context) else { return None };
        if next.is_none() {
            self.input = None;
        }
        next.map(|rpc| (rpc, 0))
    }

    fn stop_sending(&mut self) {
        self.input = None;
        self.unsent = None;
    }

    /// Sends one batch of the entries of `rpc` that follow the first `sent`, and keeps the rest for later.
    fn send_batch(&mut self, rpc: Append<T>, sent: usize, context: &mut Context<'_>) {
        let batch = self.sender.send_batch(self.envelope, &rpc, sent, context);
        let end = sent + batch.count;
        if batch.has_failed() {
            self.stop_sending();
        } else if end < rpc.entries.len() {
            self.unsent = Some((rpc, end));
        }
        self.in_flight_bytes += batch.size;
        self.in_flight.push_back(batch);
    }
}
