//! The messages between replicas, encoded with postcard in the bodies of request and reply frames.
//!
//! postcard identifies variants and fields by position, so reordering them breaks compatibility with running
//! replicas.

use openraft::error::{Fatal, InstallSnapshotError, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::status::ReplicaStatus;
use crate::types::{TypeConfig, Write};

/// A request from one replica to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Raft's `AppendEntries` RPC.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's `RequestVote` RPC.
    Vote(VoteRequest<u64>),
    /// One chunk of Raft's `InstallSnapshot` RPC.
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// A client operation, forwarded to the leader.
    Leader(Operation),
    /// A query for the replica's status.
    Status,
}

impl PeerRequest {
    /// Encodes the request. Its size is computed first, because a growing buffer would copy a batch of entries
    /// several times.
    pub(crate) fn encode(&self) -> postcard::Result<Vec<u8>> {
        let size = postcard::serialize_with_flavor(self, postcard::ser_flavors::Size::default())?;
        postcard::to_extend(self, Vec::with_capacity(size))
    }
}

/// An operation that only the leader can execute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Commits a write.
    Write(Write),
    /// Returns the commit index, after confirming that a majority still follows this leader.
    ReadIndex,
    /// Adds a replica to the cluster.
    Add {
        /// The ID of the new replica.
        id: u64,
        /// The address at which its peers reach it.
        address: String,
    },
    /// Removes a replica from the cluster.
    Remove {
        /// The ID of the replica to remove.
        id: u64,
    },
}

/// The response to the [`PeerRequest`] variant of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    Append(Result<AppendEntriesResponse<u64>, RaftError<u64>>),
    Vote(Result<VoteResponse<u64>, RaftError<u64>>),
    Snapshot(Result<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>>),
    Leader(Result<OperationOutput, OperationError>),
    Status(ReplicaStatus),
}

impl PeerResponse {
    /// Decodes a peer's response, replacing a storage error with [`Fatal::Stopped`].
    ///
    /// openraft's storage errors hold a chain of causes, and postcard would recurse once for each, so a long chain
    /// could overflow the stack. The peer logs the details itself, and its Raft has stopped either way.
    pub(super) fn decode(body: &[u8]) -> postcard::Result<Self> {
        // The variant indexes of `Self`, then `Result::Err`, `RaftError::Fatal` and `Fatal::StorageError`.
        match postcard::from_bytes::<[u32; 4]>(body) {
            Ok([0, 1, 1, 0]) => Ok(Self::Append(Err(Fatal::Stopped.into()))),
            Ok([1, 1, 1, 0]) => Ok(Self::Vote(Err(Fatal::Stopped.into()))),
            Ok([2, 1, 1, 0]) => Ok(Self::Snapshot(Err(Fatal::Stopped.into()))),
            _ => postcard::from_bytes(body),
        }
    }
}

/// The result of a successful operation: the index of its log entry, or the read index for
/// [`Operation::ReadIndex`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct OperationOutput {
    pub(crate) index: Option<u64>,
}

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum OperationError {
    /// This replica is not the leader. The operation had no effect and can safely be retried.
    #[error("there is no leader")]
    NotLeader,
    /// The outcome is unknown: the operation may have taken effect, or may do so later.
    #[error("{0}; the outcome is unknown, and the operation may still take effect")]
    Unknown(String),
    /// The operation is invalid and had no effect.
    #[error("{0}")]
    Invalid(String),
    /// The replica to remove is not a member. The operation had no effect.
    #[error("there is no replica {0}")]
    NoSuchReplica(u64),
    /// The operation failed and will not take effect later.
    #[error("{0}")]
    Failed(String),
}

#[cfg(test)]
mod tests {
    use openraft::{AnyError, StorageIOError};

    use super::*;

    /// Returns each Raft response that can carry `fatal`, encoded.
    fn fatal_responses(fatal: &Fatal<u64>) -> [Vec<u8>; 3] {
        [
            PeerResponse::Append(Err(fatal.clone().into())),
            PeerResponse::Vote(Err(fatal.clone().into())),
            PeerResponse::Snapshot(Err(fatal.clone().into())),
        ]
        .map(|response| postcard::to_stdvec(&response).unwrap())
    }

    fn round_trip(body: &[u8]) -> Vec<u8> {
        postcard::to_stdvec(&PeerResponse::decode(body).unwrap()).unwrap()
    }

    #[test]
    fn deeply_nested_storage_error_does_not_overflow_the_stack() {
        let error = Fatal::StorageError(StorageIOError::write_logs(AnyError::error("cause")).into());
        for (body, stopped) in fatal_responses(&error).into_iter().zip(fatal_responses(&Fatal::Stopped)) {
            let message_end = body.windows(5).position(|bytes| bytes == b"cause").unwrap() + 5;
            // Each repetition opens a further cause: `Some`, no type name, and an empty message.
            let nested = [&body[..message_end], &[1, 0, 0].repeat(500_000)].concat();
            assert_eq!(round_trip(&nested), stopped);
        }
    }

    #[test]
    fn other_fatal_errors_are_decoded_unchanged() {
        for body in fatal_responses(&Fatal::Panicked) {
            assert_eq!(round_trip(&body), body);
        }
    }
}
