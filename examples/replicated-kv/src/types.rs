//! The replicated commands, their size limits, and openraft's type configuration.

use bytes::Bytes;
use openraft::BasicNode;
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
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = tokio::fs::File,
);

/// A log entry.
pub type Entry = openraft::Entry<TypeConfig>;
/// The position of a log entry: its leader and index.
pub type LogId = openraft::LogId<u64>;
/// A replica's vote: the term and the candidate.
pub type Vote = openraft::Vote<u64>;
/// A cluster membership, with the ID of the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<u64, BasicNode>;
/// The metadata of a snapshot: the last entry and the membership that it includes.
pub type SnapshotMeta = openraft::SnapshotMeta<u64, BasicNode>;
/// The error that the storage reports to openraft.
pub type StorageError = openraft::StorageError<u64>;
/// openraft's view of its own state.
pub type RaftMetrics = openraft::RaftMetrics<u64, BasicNode>;
/// The handle to openraft.
pub type Raft = openraft::Raft<TypeConfig>;
