//! Sends Raft's RPCs to a peer that runs an earlier release.

use std::io;
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, StreamingError, Unreachable};
use openraft::network::{NetAppend, RPCOption};
use openraft::raft::{self, AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteResponse};
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use super::Releases;
use super::message::{ChunkPosition, SnapshotChunk, VoteRequest};
use crate::peers::{CallError, PeerRequest, PeerResponse};
use crate::types::{Snapshot, TypeConfig, Vote};

/// How long a batch of entries or a snapshot chunk may be in flight.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

const CHUNK_BYTES: u64 = 1024 * 1024;

/// The client for one peer. It has one request in flight at a time, because the peer handles them in any
/// order.
pub(super) struct RaftClient {
    pub(super) releases: Releases,
    pub(super) peer: u64,
}

impl RaftClient {
    async fn call(
        &self,
        request: PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, Unreachable<TypeConfig>> {
        self.releases.call(self.peer, &request, time_limit).await.map_err(|error| Unreachable::new(&error))
    }

    pub(super) async fn vote(
        &self,
        rpc: raft::VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = PeerRequest::Vote(VoteRequest { vote: rpc.vote, last_log_id: rpc.last_log_id });
        match self.call(request, option.soft_ttl()).await? {
            PeerResponse::Vote(Ok(response)) => Ok(response),
            other => Err(unusable(&other).into()),
        }
    }

    pub(super) async fn snapshot(
        &self,
        vote: Vote,
        Snapshot { meta, snapshot: mut file }: Snapshot,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreadable = |error: io::Error| NetworkError::new(&error);
        // The receiver continues a transfer that has the same ID, so each attempt needs its own.
        let id =
            format!("{:x}", replink_transport::incarnation().map_err(|error| NetworkError::new(&error))?);
        let (mut offset, length) = (0, file.metadata().await.map_err(unreadable)?.len());
        file.rewind().await.map_err(unreadable)?;
        loop {
            let mut data = Vec::new();
            (&mut file).take(CHUNK_BYTES).read_to_end(&mut data).await.map_err(unreadable)?;
            let end = offset + data.len() as u64;
            let is_last = end >= length || data.is_empty();
            let chunk = SnapshotChunk {
                vote,
                last_log_id: meta.last_log_id,
                last_membership: meta.last_membership.clone(),
                position: ChunkPosition { id: id.clone(), offset },
                data: data.into(),
                is_last,
            };
            // The peer answers the last chunk once it has installed the snapshot.
            let time_limit = if is_last { option.hard_ttl().max(TRANSFER_TIMEOUT) } else { TRANSFER_TIMEOUT };
            match self.call(PeerRequest::Snapshot(chunk), time_limit).await? {
                PeerResponse::Snapshot(Ok(theirs)) if is_last || theirs > vote => {
                    return Ok(SnapshotResponse::new(theirs));
                }
                PeerResponse::Snapshot(Ok(_)) => offset = end,
                other => return Err(unusable(&other).into()),
            }
        }
    }
}

impl NetAppend<TypeConfig> for RaftClient {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let can_conflict = rpc.prev_log_id.is_some();
        match self.call(PeerRequest::Append(rpc), TRANSFER_TIMEOUT).await? {
            // openraft panics on the other responses unless they fit the request, and no release sends those.
            PeerResponse::Append(Ok(
                response @ (AppendEntriesResponse::Success | AppendEntriesResponse::HigherVote(_)),
            )) => Ok(response),
            PeerResponse::Append(Ok(response @ AppendEntriesResponse::Conflict)) if can_conflict => {
                Ok(response)
            }
            other => Err(unusable(&other).into()),
        }
    }
}

/// Returns the error for a response that reports a failure, or that does not match its request.
fn unusable(response: &PeerResponse) -> Unreachable<TypeConfig> {
    match response {
        PeerResponse::Append(Err(error)) | PeerResponse::Vote(Err(error)) => {
            Unreachable::from_string(format!("the peer reports {error:?}"))
        }
        PeerResponse::Snapshot(Err(error)) => Unreachable::from_string(format!("the peer reports {error:?}")),
        _ => Unreachable::new(&CallError::Malformed),
    }
}
