//! [`Router`]: passes each request to its group, and holds the state that a network shares with its groups.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use replink_tokio::{Bytes, Cluster, HistoryId, JoinRequest, Received, ReplicaId, Responder};
use tokio::sync::mpsc::Sender;

use crate::history::History;
use crate::queue::Queue;
use crate::shutdown::shut_down_removed;
use crate::warnings::{Topic, Warnings};
use crate::wire::{Encoding, Header, Refusal};

const OTHER_HISTORY_REMEDY: &str = "stop the one that is left over from before a restore or a new founding";

/// The inside of a `Network`. Each group and each of its tasks has a clone.
#[derive(Clone)]
pub struct Router {
    pub cluster: Cluster,
    pub encoding: Encoding,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    groups: Mutex<BTreeMap<u64, Queue>>,
    /// The queue of the task that drives the roster.
    joins: Mutex<Option<Sender<JoinRequest>>>,
    streams: AtomicU64,
    history: History,
    /// Whether a leader has admitted this node with an empty log, and no task drives the roster yet.
    is_refilling: AtomicBool,
    warnings: Warnings,
}

impl Router {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, encoding: Encoding::default(), shared: Arc::default() }
    }

    fn group_ids(&self) -> Vec<u64> {
        lock(&self.shared.groups).keys().copied().collect()
    }

    pub fn set_history(&self, history: Option<HistoryId>) {
        self.shared.history.set(history);
    }

    /// Takes an item if it is meant for the adapter, and otherwise returns it.
    pub fn handle(&self, received: Received) -> Option<Received> {
        match received {
            Received::Request(request, responder) => match Header::read(&request) {
                None => return Some(Received::Request(request, responder)),
                Some(Ok(header)) => self.route(header, request, responder),
                Some(Err(refusal)) => try_reply(responder, &refusal.reply()),
            },
            Received::Join(request) => match self.roster_driver() {
                Some(joins) => drop(joins.try_send(request)), // If the queue is full, the joiner retries.
                None => return Some(Received::Join(request)),
            },
            Received::Removed(_) if self.roster_driver().is_some() => {
                shut_down_removed(&self.cluster);
                return Some(received);
            }
            other => return Some(other),
        }
        None
    }

    /// Puts a request into the queue of its group, or refuses it.
    fn route(&self, header: Header, request: Bytes, responder: Responder) {
        if let Err(refusal) = self.check_history(header, responder.peer()) {
            return try_reply(responder, &refusal.reply());
        }
        let queued = match lock(&self.shared.groups).get(&header.group) {
            Some(queue) => queue.push(header, request, responder),
            None => Err((responder, Refusal::NoGroup)),
        };
        if let Err((responder, refusal)) = queued {
            try_reply(responder, &refusal.reply());
        }
    }

    fn check_history(&self, header: Header, peer: ReplicaId) -> Result<(), Refusal> {
        let Err(own) = self.shared.history.admit(header) else { return Ok(()) };
        // An append has only a hash of the history. The same leader's heartbeats cause the warning.
        if let Some(other) = header.history() {
            let message = format!(
                "refused the Raft traffic of replica {peer}: it belongs to history {other}, and this replica to {own}; \
                 {OTHER_HISTORY_REMEDY}"
            );
            self.warn(Topic::ForeignRequest, peer, &message);
        }
        Err(Refusal::OtherHistory(own))
    }

    /// Logs that `peer`, which belongs to the history `other`, has refused a request.
    pub(crate) fn report_other_history(&self, peer: ReplicaId, other: HistoryId) {
        // The history may have changed since the request was sent.
        let Some(own) = self.history().filter(|&own| own != other) else { return };
        let message = format!(
            "replica {peer} refuses this replica's Raft traffic: it belongs to history {other}, and this replica to {own}; \
             {OTHER_HISTORY_REMEDY}"
        );
        self.warn(Topic::ForeignRefusal, peer, &message);
    }

    pub(crate) fn history(&self) -> Option<HistoryId> {
        self.shared.history.get()
    }

    pub(crate) fn histories(&self) -> &History {
        &self.shared.history
    }

    pub(crate) fn set_refilling(&self) {
        self.shared.is_refilling.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_refilling(&self) -> bool {
        self.shared.is_refilling.swap(false, Ordering::Relaxed)
    }

    /// Logs a warning about `replica`, at a limited rate.
    pub fn warn(&self, topic: Topic, replica: ReplicaId, message: &str) {
        self.shared.warnings.warn(topic, replica, message);
    }

    /// Sends the group's requests to `queue` from now on. The task of an earlier queue ends.
    pub(crate) fn add_group(&self, id: u64, queue: Queue) {
        lock(&self.shared.groups).insert(id, queue);
    }

    /// Forgets a group whose task has ended, unless another task has replaced it.
    pub(crate) fn remove_stopped_group(&self, id: u64) {
        let mut groups = lock(&self.shared.groups);
        if groups.get(&id).is_some_and(Queue::is_closed) {
            groups.remove(&id);
        }
    }

    /// Sends requests to join to `joins` from now on. The task of an earlier queue ends.
    pub(crate) fn set_roster_driver(&self, joins: Sender<JoinRequest>) {
        *lock(&self.shared.joins) = Some(joins);
    }

    pub(crate) fn roster_driver(&self) -> Option<Sender<JoinRequest>> {
        lock(&self.shared.joins).clone().filter(|joins| !joins.is_closed())
    }

    /// Returns a number for a new stream of appends.
    pub(crate) fn next_stream(&self) -> u64 {
        self.shared.streams.fetch_add(1, Ordering::Relaxed)
    }
}

/// Shows the router as the `Network` that users know.
impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("replica", &self.cluster.replica())
            .field("encoding", &self.encoding)
            .field("groups", &self.group_ids())
            .finish_non_exhaustive()
    }
}

/// Replies unless the link is congested. In that case the requester learns only that its request was dropped.
pub(crate) fn try_reply(responder: Responder, reply: &Bytes) {
    let _ = tokio::task::unconstrained(responder.reply(reply)).now_or_never();
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
