//! [`Sender`]: sends entries and snapshots to one node, and adapts their sizes and time limits to its link.

use std::fmt::Display;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use replink_tokio::{ErrorKind, PeerError};
use tokio::io::AsyncWrite;

use crate::batch::{Batch, PendingReply};
use crate::error::CallError;
use crate::target::{SMALL_REQUEST_SIZE, Target};
use crate::time_limit::TimeLimit;
use crate::types::{Append, Appended, SnapshotResponse, Types, Value};
use crate::wire::{Kind, Refusal};

/// The size of the largest request with several entries. Other groups' requests can pass between two of them.
const BATCH_SIZE_MAX: usize = 256 * 1024;

/// The body of the request that carries a snapshot.
type SnapshotBody = dyn AsyncWrite + Unpin + Send;

/// What the batches of one stream have in common.
#[derive(Clone, Copy)]
pub(crate) struct Envelope {
    /// `Append` or `Heartbeat`.
    pub(crate) kind: Kind,
    /// Identifies the stream and the sender's history. See [`Kind::stream_field`].
    stream: u64,
    pub(crate) timeout: Duration,
}

pub struct Sender<Id> {
    pub target: Target<Id>,
    /// The size of the largest batch. It shrinks until batches fit in the link's frames.
    batch_size_max: usize,
    /// The capacity to reserve for the next batch.
    size_hint: usize,
    time_limit: TimeLimit,
}

impl<Id: Value + Display> Sender<Id> {
    pub fn new(target: Target<Id>) -> Self {
        Self {
            target,
            batch_size_max: BATCH_SIZE_MAX,
            size_hint: SMALL_REQUEST_SIZE,
            time_limit: TimeLimit::new(),
        }
    }

    /// Returns the time limit of the next append or snapshot, for which openraft has `suggested` one.
    pub fn time_limit(&self, suggested: Duration) -> Duration {
        self.time_limit.get(suggested)
    }

    /// Sends the snapshot whose bytes `write` produces, and returns the follower's vote.
    pub async fn send_snapshot<V: Value>(
        &mut self,
        vote: &V,
        meta: impl Value,
        timeout: Duration,
        write: impl FnOnce(&mut SnapshotBody) -> BoxFuture<'_, io::Result<()>>,
    ) -> Result<V, CallError> {
        let target = &self.target;
        let sent = target.router.sent_snapshots();
        if target.follower().is_some_and(|follower| sent.has_just_installed(follower)) {
            target.report_repeated_snapshot();
        }
        let transfer = async {
            let request = target.encode_single(Kind::Snapshot, &(vote, meta))?;
            let mut body = target.call(request, timeout)?.push().await.map_err(CallError::Peer)?;
            match write(&mut body).await.map_err(io::Error::downcast::<PeerError>) {
                Ok(()) => {}
                // The peer has stopped reading, and its reply says why.
                Err(Ok(error))
                    if error.kind() == ErrorKind::StreamClosed && Some(error.peer()) == target.slot.get() => {
                }
                // `body` is dropped unfinished, so the peer cannot take a part of the snapshot for the whole.
                Err(Ok(error)) => return Err(CallError::Peer(error)),
                Err(Err(error)) => return Err(CallError::Snapshot(error)),
            }
            target.decode::<SnapshotResponse<V>>(body.finish().await)
        };
        let result = transfer.await;
        if let Err(error) = &result {
            self.time_limit.handle_error(error);
            target.report_snapshot_error(error);
        } else if let Some(follower) = target.follower() {
            sent.note_installed(follower);
        }
        result.map(|response| response.vote)
    }

    /// Returns whether `batch` could have been twice as large.
    pub(crate) fn has_room<T: Types>(&self, batch: &Batch<T>) -> bool {
        2 * batch.size <= self.batch_size_max
    }

    /// Begins a series of batches, which the peer passes to its `Raft` in order.
    pub(crate) fn open_stream(&self, kind: Kind, suggested: Duration) -> Envelope {
        let (number, timeout) = match kind {
            Kind::Heartbeat => (0, suggested),
            _ => (self.target.router.next_stream(), self.time_limit(suggested)),
        };
        Envelope { kind, stream: kind.stream_field(self.target.history(), number), timeout }
    }

    /// Queues one batch of the entries of `rpc` that follow the first `sent`.
    pub(crate) fn send_batch<T: Types>(
        &mut self,
        envelope: Envelope,
        rpc: &Append<T>,
        sent: usize,
        context: &mut Context<'_>,
    ) -> Batch<T> {
        self.try_send_batch(envelope, rpc, sent, context)
            .unwrap_or_else(|error| Batch::failed(rpc.vote.clone(), error))
    }

    /// Polls for the response to `batch`. The caller drops the batch once this is ready.
    pub(crate) fn poll_batch<T: Types>(
        &mut self,
        batch: &mut Batch<T>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Appended<T>, CallError>> {
        let reply = ready!(batch.poll_reply(context));
        if let Err(error) = &reply {
            self.time_limit.handle_error(error);
        }
        let response = reply.and_then(|reply| self.target.decode(Ok(reply)));
        self.record_decoding(batch, &response);
        Poll::Ready(batch.check(response?))
    }

    /// Records whether the node could not decode `batch`. Any other outcome ends that state, so that it
    /// cannot outlive its cause.
    fn record_decoding<T: Types>(&self, batch: &Batch<T>, response: &Result<Appended<T>, CallError>) {
        // Every node can decode a request without entries.
        let Some(last) = batch.last.as_ref().filter(|_| batch.count > 0) else { return };
        let Some(follower) = self.target.follower() else { return };
        let undecodable = self.target.router.undecodable();
        if matches!(response, Err(CallError::Refused(Refusal::Malformed))) {
            undecodable.insert::<T>(follower, &batch.vote, T::index(last));
            self.target.report_undecodable_entry(last);
        } else {
            undecodable.remove(follower);
        }
    }

    /// Returns whether the node could not decode its last batch.
    pub(crate) fn is_refused(&self) -> bool {
        self.target.follower().is_some_and(|follower| self.target.router.undecodable().contains(follower))
    }

    /// Returns whether the node must get no heartbeat from the sender of `rpc`. [`crate::undecodable`] has
    /// the rule.
    pub(crate) fn withholds_heartbeat<T: Types>(&self, rpc: &Append<T>) -> bool {
        let undecodable = self.target.router.undecodable();
        self.target.follower().is_some_and(|follower| undecodable.withholds_heartbeat(follower, rpc))
    }

    fn try_send_batch<T: Types>(
        &mut self,
        envelope: Envelope,
        rpc: &Append<T>,
        sent: usize,
        context: &mut Context<'_>,
    ) -> Result<Batch<T>, CallError> {
        if envelope.kind == Kind::Heartbeat && self.withholds_heartbeat(rpc) {
            return Err(CallError::Withheld);
        }
        loop {
            let (request, count) = self.encode(envelope, rpc, sent)?;
            let size = request.len();
            let call = self.target.call(request, envelope.timeout)?;
            let mut reply = if envelope.kind == Kind::Heartbeat { call.urgent() } else { call }.into_future();
            // The first poll queues the request, which fixes its place in the order.
            match tokio::task::unconstrained(&mut reply).poll_unpin(context) {
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::TooLarge && count > 1 => {
                    self.batch_size_max = size / 2;
                    continue;
                }
                Poll::Ready(Err(error)) => return Err(CallError::Peer(error)),
                Poll::Ready(early) => reply = std::future::ready(early).boxed(),
                Poll::Pending => {}
            }
            self.size_hint = size.next_power_of_two().min(BATCH_SIZE_MAX);
            return Ok(Batch {
                vote: rpc.vote.clone(),
                prev: rpc.log_id_after(sent),
                last: rpc.log_id_after(sent + count),
                count,
                size,
                reply: PendingReply::Sent(reply),
            });
        }
    }

    /// Encodes as many entries after the first `sent` as fit in a batch, and at least one. Returns the
    /// request and their number.
    fn encode<T: Types>(
        &self,
        envelope: Envelope,
        rpc: &Append<T>,
        sent: usize,
    ) -> Result<(Vec<u8>, usize), CallError> {
        let entries = &rpc.entries[sent..];
        let position = (&rpc.vote, rpc.log_id_after(sent), &rpc.leader_commit);
        let size = if entries.is_empty() { SMALL_REQUEST_SIZE } else { self.size_hint };
        let mut request = self.target.encode(envelope.kind, envelope.stream, &position, size)?;
        for (count, entry) in entries.iter().enumerate() {
            let size = request.len();
            if count > 0 && size >= self.batch_size_max {
                return Ok((request, count));
            }
            if let Err(error) = self.target.encoding().write_entry(&mut request, entry) {
                if count > 0 {
                    // The earlier entries can still commit. The next batch starts with this one, and fails.
                    request.truncate(size);
                    return Ok((request, count));
                }
                self.target.report_unsendable_entry(&T::log_id(entry), &error);
                return Err(CallError::Encode(error));
            }
            if count > 0 && request.len() > self.batch_size_max {
                request.truncate(size);
                return Ok((request, count));
            }
        }
        Ok((request, entries.len()))
    }
}
