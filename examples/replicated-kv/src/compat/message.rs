//! The types of openraft 0.9 whose encoding openraft 0.10 does not have.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, StoredMembership, Vote};

/// The response to a Raft RPC.
pub(crate) type RaftResult<T, E = NoError> = Result<T, RaftError<E>>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftError<E> {
    Refused(E),
    Fatal(Fatal),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NoError {}

/// Why the peer's Raft has stopped.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Fatal {
    /// A chain of causes follows. It is not decoded, because a long one would overflow the stack.
    StorageError,
    Panicked,
    Stopped,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
}

/// A part of a snapshot file. The response is the receiver's vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    pub(super) last_membership: StoredMembership,
    pub(super) position: ChunkPosition,
    pub(super) data: Bytes,
    pub(super) is_last: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkPosition {
    /// Tells the chunks of different snapshots apart.
    pub(super) id: String,
    pub(super) offset: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotError {
    /// The receiver lacks the earlier chunks. The sender starts again.
    Mismatch { expected: ChunkPosition, got: ChunkPosition },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::PeerResponse;

    #[test]
    fn deeply_nested_storage_error_does_not_overflow_the_stack() {
        // `Append`, `Err`, `Fatal` and `StorageError`. Each repetition opens a further cause.
        let body = [&[0, 1, 1, 0][..], &[1, 0, 0].repeat(500_000)].concat();
        let response = postcard::from_bytes(&body).unwrap();
        assert!(matches!(response, PeerResponse::Append(Err(RaftError::Fatal(Fatal::StorageError)))));
    }
}
