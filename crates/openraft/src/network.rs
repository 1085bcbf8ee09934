//! [`Network`]: passes each request that arrives to its group.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use replink_tokio::{Bytes, Cluster, HistoryId, Incoming, JoinRequest, Received, ReplicaId, Responder};
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;

use crate::server::Queue;
use crate::warnings::{Topic, Warnings};
use crate::wire::{Header, Refusal};
use crate::{Encoding, Group};

/// How long a replica that has learned of its removal waits for its requests in flight.
pub(crate) const REMOVED_DRAIN_MAX: Duration = Duration::from_secs(1);

const OTHER_HISTORY_REMEDY: &str = "stop the one that is left over from before a restore or a new founding";

/// Carries the RPCs of any number of Raft groups over one [`Cluster`]. Clones share their groups.
#[derive(Clone)]
pub struct Network {
    pub(crate) cluster: Cluster,
    pub(crate) encoding: Encoding,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    groups: Mutex<BTreeMap<u64, Queue>>,
    /// The queue of the task that drives the roster.
    joins: Mutex<Option<Sender<JoinRequest>>>,
    streams: AtomicU64,
    history: watch::Sender<Option<HistoryId>>,
    warnings: Warnings,
}

impl Network {
    /// Creates a network without groups. Give the cluster's [`Incoming`] to [`serve`](Self::serve), or each of its
    /// items to [`handle`](Self::handle).
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, encoding: Encoding::default(), shared: Arc::default() }
    }

    /// Sets the encoding for the groups that are created from the returned network.
    pub fn encoding(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// Returns the network of one Raft group, for `Raft::new`. The group must have the same `id` on all replicas.
    pub fn group(&self, id: u64) -> Group {
        Group::new(self.clone(), id)
    }

    /// Names the history to which this replica's logs belong, for all groups and clones of this network.
    ///
    /// Draw a [`HistoryId`] when you found a cluster, commit it to the log, and draw another when you restore the
    /// cluster from a backup. Set it before `Raft::new` if the disk has one, and otherwise when it is applied.
    ///
    /// Replicas of different histories refuse each other's RPCs, and both log that. A replica with `None`, which is the
    /// default, works with any other. [`Group::drive_roster`] puts the history into the cluster's roster.
    pub fn set_history(&self, history: Option<HistoryId>) {
        self.shared.history.send_if_modified(|current| std::mem::replace(current, history) != history);
    }

    /// Takes an item if it is meant for the adapter, and otherwise returns it. This never waits.
    ///
    /// The adapter takes the requests that start with the bytes `FF 52 66 74`, so the application's own must not.
    ///
    /// While a group [drives the roster](Group::drive_roster), the adapter also takes requests to join. It returns
    /// [`Received::Removed`], but first starts the cluster's shutdown.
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
                // Peers keep one link per slot, so this replica would lock out the slot's next holder.
                drop(self.cluster.shutdown(REMOVED_DRAIN_MAX));
                return Some(received);
            }
            other => return Some(other),
        }
        None
    }

    /// [Handles](Self::handle) every item until the cluster stops, and calls `other` with those that are not for the
    /// adapter. `other` must not block. Pass `drop` if the application has no traffic of its own.
    pub async fn serve(self, mut incoming: Incoming, mut other: impl FnMut(Received)) {
        while let Some(received) = incoming.recv().await {
            if let Some(received) = self.handle(received) {
                other(received);
            }
        }
    }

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
        let Some(own) = self.history().filter(|&own| header.is_foreign(own)) else { return Ok(()) };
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
        *self.shared.history.borrow()
    }

    pub(crate) fn watch_history(&self) -> watch::Receiver<Option<HistoryId>> {
        self.shared.history.subscribe()
    }

    /// Logs a warning about `replica`, at a limited rate.
    pub(crate) fn warn(&self, topic: Topic, replica: ReplicaId, message: &str) {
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

    fn roster_driver(&self) -> Option<Sender<JoinRequest>> {
        lock(&self.shared.joins).clone().filter(|joins| !joins.is_closed())
    }

    /// Returns a number for a new stream of appends.
    pub(crate) fn next_stream(&self) -> u64 {
        self.shared.streams.fetch_add(1, Ordering::Relaxed)
    }
}

/// Replies unless the link is congested. In that case the requester learns only that its request was dropped.
fn try_reply(responder: Responder, reply: &Bytes) {
    let _ = tokio::task::unconstrained(responder.reply(reply)).now_or_never();
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("replica", &self.cluster.replica())
            .field("encoding", &self.encoding)
            .field("groups", &lock(&self.shared.groups).keys())
            .finish_non_exhaustive()
    }
}
