//! [`Summary`]: the facts by which the commands compare the data of replicas.
//!
//! `restore` reads the data of one replica, its *source*, and writes it out under a new [history](crate::history). A *move* is
//! a `restore --require-majority`, which must keep every acknowledged write. The result of a move records its source in an
//! [`Origin`].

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
    /// The exception is the result of a move that has received no entry since. It has exactly the writes of its source, so this
    /// returns the source's position. Its own has a higher term. If the old store has taken more writes, a second try of the
    /// move would mistake this data for the newest, and lose them.
    pub(crate) fn effective_position(&self) -> Position {
        match &self.origin {
            Some(origin) if origin.result == self.position => origin.source,
            _ => self.position,
        }
    }

    /// Returns whether this data counts towards a majority of the disks of `history`. It does in three cases:
    ///
    /// - It has that history.
    /// - It is the unchanged result of a move from that history. Otherwise a move that has stopped halfway could leave no
    ///   history with a majority.
    /// - Its replica, or the source of such a result, has stored no history, so nothing shows that it belongs to another.
    ///   That happens in the first moments of a store, and under 0.1.1 or older.
    pub(crate) fn may_belong_to(&self, history: Option<HistoryId>) -> bool {
        let effective = self.effective_position().history;
        self.position.history == history || effective == history || effective.is_none()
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
