//! [`Pipeline`]: the sending side of one `stream_append` call.
//!
//! Each batch is an ordinary request. The link delivers requests in order, and the pipeline takes their replies in the
//! same order. It ends at the first failure, so openraft never sees the reply to a batch that followed a lost one.

use std::collections::VecDeque;
use std::future::ready;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{RPCTypes, RaftTypeConfig};
use replink_tokio::{Bytes, ErrorKind, HistoryId, PeerError};

use crate::error::CallError;
use crate::target::{SMALL_REQUEST_SIZE, Target};
use crate::time_limit::TimeLimit;
use crate::wire::{IN_FLIGHT_BYTES_MAX, Kind};

/// The size of the largest request with several entries. Other groups' requests can pass between two of them.
pub(crate) const BATCH_SIZE_MAX: usize = 256 * 1024;

/// The number of requests that may await their reply. Further entries collect into larger batches meanwhile.
const IN_FLIGHT_REQUESTS_MAX: usize = 32;

type Response<C> = Result<StreamAppendResult<C>, RPCError<C>>;

pub(crate) struct Pipeline<'a, C: RaftTypeConfig, I> {
    target: &'a Target<C>,
    kind: Kind,
    stream: u64,
    /// The history when the stream began. Every batch names it.
    history: Option<HistoryId>,
    timeout: Duration,
    batch_size_max: &'a mut usize,
    /// `None` once it has ended, or a batch has failed.
    input: Option<I>,
    /// The last request from `input` if it has unsent entries, and the number of its entries that have been sent.
    /// `prev_log_id` is that of the first unsent entry.
    unsent: Option<(AppendEntriesRequest<C>, usize)>,
    in_flight: VecDeque<Batch<C>>,
    in_flight_bytes: usize,
    /// The capacity to reserve for the next request.
    size_hint: usize,
}

/// A request that awaits its reply.
struct Batch<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    prev: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
    size: usize,
    reply: Result<BoxFuture<'static, Result<Bytes, PeerError>>, CallError>,
}

impl<'a, C: RaftTypeConfig, I: Stream<Item = AppendEntriesRequest<C>> + Unpin> Pipeline<'a, C, I> {
    pub(crate) fn new(
        target: &'a Target<C>,
        kind: Kind,
        stream: u64,
        timeout: Duration,
        batch_size_max: &'a mut usize,
        input: I,
    ) -> Self {
        Self {
            target,
            kind,
            stream,
            history: target.history(),
            timeout,
            batch_size_max,
            input: Some(input),
            unsent: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            size_hint: SMALL_REQUEST_SIZE,
        }
    }

    /// Sends what the limits allow, and returns the response to the oldest batch.
    pub(crate) fn poll_response(
        &mut self,
        time_limit: &mut TimeLimit,
        context: &mut Context<'_>,
    ) -> Poll<Option<Response<C>>> {
        while self.in_flight.len() < IN_FLIGHT_REQUESTS_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX {
            let Some((rpc, sent)) = self.next_unsent(context) else { break };
            self.send_batch(rpc, sent, context);
        }
        let Some(mut batch) = self.in_flight.pop_front() else {
            return if self.input.is_some() { Poll::Pending } else { Poll::Ready(None) };
        };
        let response = match batch.reply {
            Ok(ref mut reply) => {
                let Poll::Ready(reply) = reply.poll_unpin(context) else {
                    self.in_flight.push_front(batch);
                    return Poll::Pending;
                };
                self.target.decode(reply).and_then(|response| batch.check(response))
            }
            Err(error) => Err(error),
        };
        self.in_flight_bytes -= batch.size;
        // A heartbeat follows the last entry that the node has acknowledged.
        if let (Kind::Heartbeat, Ok(Err(StreamAppendError::Conflict(lost)))) = (self.kind, &response) {
            self.target.report_log_reversion(lost);
        }
        if !matches!(response, Ok(Ok(_))) {
            self.stop_sending();
            self.in_flight.clear();
        }
        let convert = |error: CallError| {
            time_limit.handle_error(&error);
            error.into_rpc_error(RPCTypes::AppendEntries, &batch.vote, &self.target.id, self.timeout)
        };
        Poll::Ready(Some(response.map_err(convert)))
    }

    fn next_unsent(&mut self, context: &mut Context<'_>) -> Option<(AppendEntriesRequest<C>, usize)> {
        if self.unsent.is_some() {
            return self.unsent.take();
        }
        // The peer would take a batch with another history for a new stream, which could overtake this one. So this one
        // ends, and openraft opens the next when it has all responses.
        if self.history != self.target.history() {
            self.input = None;
        }
        let Poll::Ready(next) = self.input.as_mut()?.poll_next_unpin(context) else { return None };
        if next.is_none() {
            self.input = None;
        }
        next.map(|rpc| (rpc, 0))
    }

    fn stop_sending(&mut self) {
        (self.input, self.unsent) = (None, None);
    }

    /// Sends one batch of the entries of `rpc` that follow the first `sent`, and keeps the rest for later.
    fn send_batch(&mut self, mut rpc: AppendEntriesRequest<C>, sent: usize, context: &mut Context<'_>) {
        let (vote, prev) = (rpc.vote.clone(), rpc.prev_log_id.clone());
        let started = self.encode(&rpc, &rpc.entries[sent..]).and_then(|(request, count)| {
            let size = request.len();
            let call = self.target.call(request, self.timeout)?;
            Ok((if self.kind == Kind::Heartbeat { call.urgent() } else { call }.into_future(), size, count))
        });
        let (mut reply, size, count) = match started {
            Ok(started) => started,
            Err(error) => {
                self.in_flight.push_back(Batch { vote, prev, last: None, size: 0, reply: Err(error) });
                return self.stop_sending();
            }
        };
        let end = sent + count;
        let last = rpc.entries[..end].last().map(RaftEntry::log_id).or_else(|| prev.clone());
        // The first poll queues the request, which fixes its place in the order. It can only be ready with an error.
        match tokio::task::unconstrained(&mut reply).poll_unpin(context) {
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::TooLarge && count > 1 => {
                *self.batch_size_max = size / 2;
                self.unsent = Some((rpc, sent));
                return;
            }
            Poll::Ready(failed) => {
                reply = ready(failed).boxed();
                self.stop_sending();
            }
            Poll::Pending if end < rpc.entries.len() => {
                rpc.prev_log_id.clone_from(&last);
                self.unsent = Some((rpc, end));
            }
            Poll::Pending => {}
        }
        self.size_hint = size.next_power_of_two().min(BATCH_SIZE_MAX);
        self.in_flight_bytes += size;
        self.in_flight.push_back(Batch { vote, prev, last, size, reply: Ok(reply) });
    }

    /// Encodes as many of `entries` as fit in a batch, and at least one. Returns the request and their number.
    fn encode(
        &self,
        rpc: &AppendEntriesRequest<C>,
        entries: &[C::Entry],
    ) -> Result<(Vec<u8>, usize), CallError> {
        let position = (&rpc.vote, &rpc.prev_log_id, &rpc.leader_commit);
        let size = if entries.is_empty() { SMALL_REQUEST_SIZE } else { self.size_hint };
        let stream = self.kind.stream_field(self.history, self.stream);
        let mut request = self.target.encode(self.kind, stream, &position, size)?;
        for (count, entry) in entries.iter().enumerate() {
            let size = request.len();
            if count > 0 && size >= *self.batch_size_max {
                return Ok((request, count));
            }
            if let Err(error) = self.target.encoding().write_entry(&mut request, entry) {
                if count > 0 {
                    // The earlier entries can still commit. The next batch starts with this one, and fails.
                    request.truncate(size);
                    return Ok((request, count));
                }
                self.target.report_unsendable_entry(&entry.log_id(), &error);
                return Err(CallError::Encode(error));
            }
            if count > 0 && request.len() > *self.batch_size_max {
                request.truncate(size);
                return Ok((request, count));
            }
        }
        Ok((request, entries.len()))
    }
}

impl<C: RaftTypeConfig> Batch<C> {
    /// Rejects a response about other entries, on which openraft would miscount a quorum or panic.
    fn check(&self, response: StreamAppendResult<C>) -> Result<StreamAppendResult<C>, CallError> {
        let is_valid = match &response {
            Ok(matching) => *matching == self.last,
            Err(StreamAppendError::Conflict(missing)) => Some(missing) == self.prev.as_ref(),
            Err(StreamAppendError::HigherVote(_)) => true,
        };
        if is_valid { Ok(response) } else { Err(CallError::Mismatch) }
    }
}
