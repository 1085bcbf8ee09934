//! [`Position`]: how far a replica's data reaches.

use std::fmt;

use replink_tokio::HistoryId;
use serde::{Deserialize, Serialize};

use crate::types::data::LogId;

/// The ID of a log entry, in Raft's order. The store defines it because it is part of a stored format, and
/// openraft's may change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    /// One term can have several leaders in openraft, so the term and the index alone do not order two logs.
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

impl EntryId {
    /// Returns the entry that stands for a restore from data that ends with this one.
    pub(crate) fn after_restore(self) -> Self {
        Self { term: self.term.saturating_add(1), leader: 0, index: self.index.saturating_add(1) }
    }
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

/// The last entry of some data, and the [history](crate::history) that it belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// `None` if the replica has not stored one.
    #[serde(with = "history_as_text")]
    pub(crate) history: Option<HistoryId>,
    pub(crate) last: EntryId,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let history = self.history.map_or_else(|| "none".to_owned(), |history| history.to_string());
        let EntryId { term, leader, index } = self.last;
        write!(f, "history {history}, term {term}, leader {leader}, index {index}")
    }
}

/// Stores a history as the commands print it.
mod history_as_text {
    use replink_tokio::HistoryId;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[expect(clippy::ref_option, clippy::trivially_copy_pass_by_ref, reason = "serde dictates the signature")]
    pub(super) fn serialize<S: Serializer>(
        history: &Option<HistoryId>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        history.map(|history| history.to_string()).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<HistoryId>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}
