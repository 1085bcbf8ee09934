//! [`Summary`]: the facts by which the commands compare the data of replicas.
//!
//! They use these words:
//!
//! - **[history](crate::history):** The identity of one log. Every `restore` begins a new one.
//! - **source:** The backup or data directory from which `restore` has taken its data.
//! - **move:** A `restore --require-majority`, which takes a store to new addresses and must keep every
//!   acknowledged write.
//! - **result:** A data directory that `restore` has written. That of a move records its source in an
//!   [`Origin`].
//!
//! A move that stops halfway leaves some disks with the old history, and some with a result. The two methods
//! of [`Summary`] let a second try compare those disks without losing a write.

use std::collections::BTreeSet;
use std::fmt;

use replink_tokio::HistoryId;

use super::{Origin, Position};

/// What a data directory or a backup holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Summary {
    /// Within one history, the data with the greater last entry is newer.
    pub(crate) position: Position,
    pub(crate) keys: u64,
    /// The voters of the latest membership. During a change, Raft needs a majority of each set.
    pub(crate) voter_sets: Vec<BTreeSet<u64>>,
    /// Whether the log is empty and the state ends with a membership, as in a result of `restore`.
    pub(super) ends_at_restore: bool,
    /// The move that has begun this history, if the directory has a record of it.
    pub(crate) origin: Option<Origin>,
}

impl Summary {
    /// Returns the position that shows which writes this data has. That is usually its own.
    ///
    /// The exception is the result of a move that has received no entry since. It has exactly the writes of
    /// its source, so this returns the source's position. The result's own position would mislead,
    /// because `restore` raises the term. If the old store has taken more writes, a second try of the
    /// move would then rank the result above them, and lose them.
    pub(crate) fn effective_position(&self) -> Position {
        match &self.origin {
            Some(origin) if origin.result == self.position => origin.source,
            _ => self.position,
        }
    }

    /// Returns whether this data counts towards a majority of the disks of `history`. It does in three cases:
    ///
    /// - Its own history is `history`.
    /// - It is the unchanged result of a move whose source had `history`. Otherwise a move that has stopped
    ///   halfway could leave no history with a majority.
    /// - It has no history, or is the unchanged result of a source without one. Nothing then shows that it
    ///   belongs to another. A replica has no history in the first moments of a store, or in a directory of
    ///   0.1.1 or older.
    pub(crate) fn may_belong_to(&self, history: Option<HistoryId>) -> bool {
        let effective_history = self.effective_position().history;
        self.position.history == history || effective_history == history || effective_history.is_none()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, keys {}", self.position, self.keys)
    }
}

/// Summaries of a store with the voters 0, 1 and 2. The history 0 stands for none.
#[cfg(test)]
pub(crate) mod examples {
    use super::super::position::EntryId;
    use super::*;

    pub(crate) fn position(history: u64, term: u64, leader: u64, index: u64) -> Position {
        Position { history: HistoryId::new(history), last: EntryId { term, leader, index } }
    }

    pub(crate) fn disk(position: Position) -> Summary {
        let voter_sets = vec![BTreeSet::from([0, 1, 2])];
        Summary { position, keys: 1, voter_sets, ends_at_restore: false, origin: None }
    }

    /// Returns the result of a move from `source` to the new `history`.
    pub(crate) fn moved(source: Position, history: u64) -> Summary {
        let result = Position { history: HistoryId::new(history), last: source.last.after_restore() };
        let origin = Origin { result, source, superseded: Vec::new() };
        Summary { ends_at_restore: true, origin: Some(origin), ..disk(result) }
    }
}
