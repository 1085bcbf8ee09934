//! [`History`]: the history that a node's requests name, which a replayed entry must not move back.
//!
//! The application names a history when it applies the entry that has it. A log may hold several such
//! entries. A node that replays it would adopt the first, refuse its own leader, and never get the last. So
//! during a replay, a history that is not the leader's is *held*: it takes effect only if a peer's request
//! names it later.

use std::sync::{Mutex, MutexGuard, PoisonError};

use replink_tokio::HistoryId;
use tokio::sync::watch;

use crate::wire::{Header, Kind};

/// The history of one network.
#[derive(Default)]
pub(crate) struct History {
    /// Changes only while `replay` is locked.
    current: watch::Sender<Option<HistoryId>>,
    replay: Mutex<Replay>,
}

#[derive(Default)]
struct Replay {
    /// Whether the state machine has yet to apply an entry of the present term, or the log to reach this
    /// node's join.
    is_running: bool,
    /// The header of the last accepted request from a leader. An append has only a hash of its sender's
    /// history.
    from_leader: Option<Header>,
    held: Option<HistoryId>,
}

impl History {
    /// Returns the history that is in effect.
    pub(crate) fn get(&self) -> Option<HistoryId> {
        *self.current.borrow()
    }

    /// Adopts the history that the application names, unless it comes from an old entry.
    pub(crate) fn set(&self, named: Option<HistoryId>) {
        let mut replay = self.replay();
        let is_foreign =
            named.zip(replay.from_leader).is_some_and(|(named, leader)| leader.is_foreign(named));
        if replay.is_running && is_foreign {
            replay.held = named;
        } else {
            replay.held = None;
            self.adopt(named);
        }
    }

    /// Checks the history of a peer's request.
    ///
    /// # Errors
    ///
    /// Returns this node's history if the request names another.
    pub(crate) fn admit(&self, header: Header) -> Result<(), HistoryId> {
        let mut replay = self.replay();
        // The replay has ended on the held history, so it was a new one that this node has applied before its
        // leader.
        if !replay.is_running && replay.held.is_some() && replay.held == header.history() {
            self.adopt(replay.held.take());
        }
        if let Some(own) = self.get().filter(|&own| header.is_foreign(own)) {
            return Err(own);
        }
        if matches!(header.kind, Kind::Append | Kind::Heartbeat | Kind::Snapshot) {
            replay.from_leader = Some(header);
        }
        Ok(())
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<HistoryId>> {
        self.current.subscribe()
    }

    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        self.replay().is_running = is_replaying;
    }

    /// Replaces a history from the disk of a node that has restarted before its log reached its own join.
    pub(crate) fn skip_to(&self, joined_in: HistoryId) {
        let _replay = self.replay();
        if self.get().is_some() {
            self.adopt(Some(joined_in));
        }
    }

    fn adopt(&self, history: Option<HistoryId>) {
        self.current.send_if_modified(|current| std::mem::replace(current, history) != history);
    }

    fn replay(&self) -> MutexGuard<'_, Replay> {
        self.replay.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
