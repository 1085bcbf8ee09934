//! [`FirstTerm`]: lets the first leader of a group admit a voter that is older than every entry (E-5).
//!
//! A leader that has begun with an empty log, and has followed no other, knows that nothing was committed
//! before its term. A process that had a link while that log was empty has therefore lost no committed entry
//! in a restart. Any other member may merely have lagged.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use replink_tokio::ReplicaId;

use super::seen_empty::Incarnations;

pub(super) struct FirstTerm<Vote> {
    /// The vote of the first leader that this process has followed or has been.
    leader: OnceLock<Vote>,
    /// The processes that have had a link while this node's log was empty.
    older_peers: Mutex<Incarnations>,
}

impl<Vote: Clone + Eq> FirstTerm<Vote> {
    pub(super) fn new() -> Self {
        Self { leader: OnceLock::new(), older_peers: Mutex::default() }
    }

    pub(super) fn note_leader(&self, vote: &Vote) {
        self.leader.get_or_init(|| vote.clone());
    }

    /// Notes that this node's log was empty after the links in `linked` had come up.
    pub(super) fn note_empty_log(&self, linked: Incarnations) {
        self.older_peers().extend(linked);
    }

    /// Returns whether the `linked` process of `peer` is older than every entry, if this node leads under
    /// `own_vote`.
    pub(super) fn has_no_past(&self, peer: ReplicaId, linked: &Incarnations, own_vote: &Vote) -> bool {
        // A link without a key or of version 1 has the incarnation 0, whichever process it leads to.
        let is_older = |now: &u64| *now != 0 && self.older_peers().get(&peer) == Some(now);
        self.leader.get() == Some(own_vote) && linked.get(&peer).is_some_and(is_older)
    }

    fn older_peers(&self) -> MutexGuard<'_, Incarnations> {
        self.older_peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
