//! [`Appender`]: sends one batch at a time, for a caller that gives up early and asks again.
//!
//! openraft 0.9 drops an append after `heartbeat_interval`, and repeats it at once. If each attempt sent the
//! entries, a batch that takes longer would never be acknowledged, and its copies would fill the link. So the
//! batch outlives the call, and the next call for the same entries waits for its reply.
//!
//! openraft takes a response as proof that the follower has accepted the leader *since the call began*, and
//! leases rest on that. A reply to an earlier call proves less. So a heartbeat follows it, and the caller
//! gets that response.
//!
//! openraft's own task starts each repetition, which shows that the leader is alive. So the follower gets one
//! of the [`ExtraHeartbeats`] in place of the copy.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

use crate::backoff::{Backoff, DELAY_MIN};
use crate::batch::Batch;
use crate::error::CallError;
use crate::heartbeats::ExtraHeartbeats;
use crate::read_limit::{Offer, ReadLimit};
use crate::sender::Sender;
use crate::types::{Append, Appended, Rejection, Types};
use crate::wire::Kind;

/// The number of calls in a row that may run out of time before a warning.
const LATE_CALLS_MAX: u32 = 30;

pub struct Appender<T: Types> {
    /// The batch whose response no caller has got.
    unreported: Option<Unreported<T>>,
    /// The last entry that the follower has acknowledged.
    acknowledged: Option<T::LogId>,
    /// The number of calls since the last one that was neither dropped nor timed out.
    late_calls: Arc<AtomicU32>,
    heartbeats: ExtraHeartbeats,
    read_limit: ReadLimit,
}

/// The result of a call that has not failed.
pub enum Outcome<T: Types> {
    Response(Appended<T>),
    /// The batch is on its way. The caller must repeat the call for its response, and read at most this many
    /// entries for it.
    ReadAtMost(u64),
}

struct Unreported<T: Types> {
    batch: Batch<T>,
    /// Whether the batch holds all entries of its call.
    was_whole: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    InFlight,
    Accepted,
    Rejected,
}

impl<T: Types> Default for Appender<T> {
    fn default() -> Self {
        Self {
            unreported: None,
            acknowledged: None,
            late_calls: Arc::default(),
            heartbeats: ExtraHeartbeats::default(),
            read_limit: ReadLimit::default(),
        }
    }
}

impl<T: Types> Appender<T> {
    /// Sends the first batch of `rpc`. The response may therefore name an earlier entry than its last.
    pub async fn append(
        &mut self,
        sender: &mut Sender<T::NodeId>,
        rpc: &Append<T>,
        suggested: Duration,
    ) -> Result<Outcome<T>, CallError> {
        let late_calls = self.late_calls.load(Ordering::Relaxed);
        if late_calls >= LATE_CALLS_MAX {
            sender.target.report_late_responses(late_calls, suggested);
        }
        self.late_calls.store(late_calls.saturating_add(1), Ordering::Relaxed);
        let limit = self.read_limit.begin_call();
        let result = if rpc.entries.is_empty() {
            heartbeat(sender, rpc, suggested).await
        } else {
            let unreported = self.unreported.take().filter(|earlier| earlier.is_start_of(rpc));
            let is_repeated = unreported.is_some();
            let unreported = match unreported {
                Some(earlier) => earlier,
                None => Unreported::new(send(sender, Kind::Append, rpc, suggested).await, rpc),
            };
            let unreported = self.unreported.insert(unreported);
            // The follower's `Raft` hears nothing of a call that sends no batch, or whose batch it cannot
            // decode.
            let is_silent = (is_repeated && unreported.state == State::InFlight) || sender.is_refused();
            if is_silent && !sender.withholds_heartbeat(rpc) {
                self.heartbeats.send(&sender.target, &rpc.vote, suggested);
            }
            if let Some(offer) = unreported.offer(sender, rpc)
                && let Some(entries) = self.read_limit.revise(limit, offer)
            {
                return Ok(Outcome::ReadAtMost(entries as u64));
            }
            let response = if is_repeated {
                unreported.resume(sender, rpc, suggested).await
            } else {
                poll_fn(|context| sender.poll_batch(&mut unreported.batch, context)).await
            };
            // A call that is dropped does not get here.
            self.unreported = None;
            response
        };
        if !result.as_ref().is_err_and(CallError::is_timeout) {
            self.late_calls.store(0, Ordering::Relaxed);
        }
        let response = result?;
        match &response {
            Ok(matching) => self.acknowledged.clone_from(matching),
            // A heartbeat follows the last entry that the node has acknowledged, perhaps to an earlier
            // client.
            Err(Rejection::Conflict(lost))
                if rpc.entries.is_empty() || Some(lost) <= self.acknowledged.as_ref() =>
            {
                sender.target.report_log_reversion(lost);
            }
            Err(_) => {}
        }
        Ok(Outcome::Response(response))
    }

    /// Returns the pauses after a call that has not reached the follower.
    ///
    /// openraft pauses after every call until one succeeds. A call that merely has no response yet gets the
    /// shortest pause, because the next heartbeat waits for it.
    pub fn backoff(&self, sender: &Sender<T::NodeId>) -> impl Iterator<Item = Duration> + Send + use<T> {
        let late_calls = Arc::clone(&self.late_calls);
        let mut backoff = Backoff::new(&sender.target);
        std::iter::repeat_with(move || {
            if late_calls.load(Ordering::Relaxed) > 0 { DELAY_MIN } else { backoff.next_delay() }
        })
    }
}

impl<T: Types> Unreported<T> {
    fn new(batch: Batch<T>, rpc: &Append<T>) -> Self {
        Self { was_whole: batch.count == rpc.entries.len(), batch, state: State::InFlight }
    }

    /// Compares the batch with the entries of `rpc`, if openraft has read them from the log of a served
    /// `Raft`.
    fn offer(&self, sender: &Sender<T::NodeId>, rpc: &Append<T>) -> Option<Offer> {
        if self.batch.has_failed() {
            return None;
        }
        sender.target.router.served_raft(sender.target.group)?;
        Some(Offer {
            offered: rpc.entries.len(),
            last_index: T::index(&rpc.last_log_id()?),
            sent: self.batch.count,
            has_room: sender.has_room(&self.batch),
            was_whole: self.was_whole,
        })
    }

    fn is_start_of(&self, rpc: &Append<T>) -> bool {
        let Batch { vote, prev, last, count, .. } = &self.batch;
        *vote == rpc.vote
            && *prev == rpc.prev_log_id
            && *count <= rpc.entries.len()
            && *last == rpc.log_id_after(*count)
    }

    /// Waits for the batch's reply, and then has the follower repeat it in response to a heartbeat.
    async fn resume(
        &mut self,
        sender: &mut Sender<T::NodeId>,
        rpc: &Append<T>,
        suggested: Duration,
    ) -> Result<Appended<T>, CallError> {
        if self.state == State::InFlight {
            let response = poll_fn(|context| sender.poll_batch(&mut self.batch, context)).await?;
            self.state = if response.is_ok() { State::Accepted } else { State::Rejected };
        }
        let is_accepted = self.state == State::Accepted;
        let question = Append::<T> {
            vote: rpc.vote.clone(),
            prev_log_id: if is_accepted { self.batch.last.clone() } else { self.batch.prev.clone() },
            entries: Vec::new(),
            leader_commit: rpc.leader_commit.clone(),
        };
        // With the caller's short limit, a late heartbeat would fail this call, and the batch would be sent
        // again.
        let timeout = sender.time_limit(suggested);
        match heartbeat(sender, &question, timeout).await? {
            // The follower has lost the batch since. The caller would take this for a conflict at its own
            // `prev_log_id`.
            Err(Rejection::Conflict(_)) if is_accepted => Err(CallError::Mismatch),
            response => Ok(response),
        }
    }
}

async fn heartbeat<T: Types>(
    sender: &mut Sender<T::NodeId>,
    rpc: &Append<T>,
    timeout: Duration,
) -> Result<Appended<T>, CallError> {
    let mut batch = send(sender, Kind::Heartbeat, rpc, timeout).await;
    // This bypasses `Sender::poll_batch`, because a heartbeat's timeout says nothing about the time that
    // entries need.
    let reply = poll_fn(|context| batch.poll_reply(context)).await?;
    batch.check(sender.target.decode(Ok(reply))?)
}

/// Queues the first batch of `rpc` as a stream of its own. This never waits.
async fn send<T: Types>(
    sender: &mut Sender<T::NodeId>,
    kind: Kind,
    rpc: &Append<T>,
    suggested: Duration,
) -> Batch<T> {
    let envelope = sender.open_stream(kind, suggested);
    poll_fn(|context| Poll::Ready(sender.send_batch(envelope, rpc, 0, context))).await
}
