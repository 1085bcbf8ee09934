//! The replicated commands, their size limits, and openraft's type configuration.

use std::fmt;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;

/// The maximum length of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// A change to the store: the payload of a normal log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "the state machine must handle every variant")]
pub enum Write {
    /// Sets the value of a key.
    Put {
        /// The key to set.
        key: String,
        /// The new value.
        value: Bytes,
    },
    /// Removes a key if it exists.
    Delete {
        /// The key to remove.
        key: String,
    },
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => write!(f, "put {key:?} ({} bytes)", value.len()),
            Self::Delete { key } => write!(f, "delete {key:?}"),
        }
    }
}

/// The state machine's response to an applied entry. It carries no data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "a unit response")]
pub struct Written;

openraft::declare_raft_types!(
    /// The types that this store uses with openraft.
    #[expect(clippy::exhaustive_structs, reason = "a marker type")]
    pub TypeConfig:
        D = Write,
        R = Written,
        NodeId = u64,
        Node = BasicNode,
);

/// A log entry.
pub type Entry = alias::EntryOf<TypeConfig>;
/// The position of a log entry: its leader and index.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// A replica's vote: the term and the candidate.
pub type Vote = alias::VoteOf<TypeConfig>;
/// A cluster membership, with the ID of the log entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot: the last entry and the membership that it includes.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot: its metadata and its open file.
pub type Snapshot = alias::SnapshotOf<TypeConfig, tokio::fs::File>;
/// A storage failure, as openraft reports it.
pub type StorageError = openraft::StorageError<TypeConfig>;
/// openraft's view of its own state.
pub type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
