//! Answers the Raft RPCs of a peer that runs an earlier release.

use std::io::{self, SeekFrom};
use std::path::{Path, PathBuf};

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{self, AppendEntriesRequest, AppendEntriesResponse, VoteResponse};
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};
use tokio::sync::Mutex;

use super::Releases;
use super::message::{
    ChunkPosition, Fatal, RaftError, RaftResult, SnapshotChunk, SnapshotError, VoteRequest,
};
use crate::types::{Raft, Snapshot, SnapshotMeta, TypeConfig, Vote};

pub(crate) struct RaftServer {
    raft: Raft,
    releases: Releases,
    directory: PathBuf,
    transfer: Mutex<Option<Transfer>>,
}

/// A snapshot that has partly arrived.
struct Transfer {
    /// The sender's vote and its ID for the snapshot.
    source: (Vote, String),
    /// It has no name, so an abandoned transfer leaves nothing behind.
    file: File,
    length: u64,
}

impl RaftServer {
    pub(crate) fn new(raft: Raft, releases: Releases, directory: &Path) -> Self {
        Self { raft, releases, directory: directory.to_owned(), transfer: Mutex::default() }
    }

    pub(crate) fn releases(&self) -> &Releases {
        &self.releases
    }

    pub(crate) async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> RaftResult<AppendEntriesResponse<TypeConfig>> {
        self.raft.append_entries(rpc).await.map_err(stopped)
    }

    pub(crate) async fn vote(&self, rpc: VoteRequest) -> RaftResult<VoteResponse<TypeConfig>> {
        self.raft.vote(raft::VoteRequest::new(rpc.vote, rpc.last_log_id)).await.map_err(stopped)
    }

    /// Stores a chunk, and installs the snapshot if it is the last one.
    pub(crate) async fn snapshot(&self, chunk: SnapshotChunk) -> RaftResult<Vote, SnapshotError> {
        let own_vote = self.raft.metrics().borrow_watched().vote;
        if own_vote > chunk.vote {
            return Ok(own_vote);
        }
        let mut slot = self.transfer.lock().await;
        let (source, offset) = ((chunk.vote, chunk.position.id.clone()), chunk.position.offset);
        // The sender repeats a chunk whose response it has missed.
        let earlier = slot.take_if(|transfer| transfer.source == source && offset <= transfer.length);
        let mut transfer = match earlier {
            Some(transfer) => transfer,
            None if offset == 0 => {
                let file = tempfile::tempfile_in(&self.directory).map_err(cannot_store)?;
                Transfer { source, file: File::from_std(file), length: 0 }
            }
            None => {
                let expected = ChunkPosition { id: source.1, offset: 0 };
                return Err(RaftError::Refused(SnapshotError::Mismatch { expected, got: chunk.position }));
            }
        };
        transfer.write(offset, &chunk.data).await.map_err(cannot_store)?;
        if !chunk.is_last {
            *slot = Some(transfer);
            return Ok(own_vote);
        }
        *slot = None;
        drop(slot);
        let meta = SnapshotMeta { last_log_id: chunk.last_log_id, last_membership: chunk.last_membership };
        let installed =
            self.raft.install_full_snapshot(chunk.vote, Snapshot { meta, snapshot: transfer.file });
        installed.await.map(|response| response.vote).map_err(stopped)
    }
}

impl Transfer {
    async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(offset)).await?;
        self.file.write_all(data).await?;
        self.length = self.length.max(offset + data.len() as u64);
        self.file.flush().await
    }
}

/// Hides the cause of a failure, whose encoding differs between the releases.
fn stopped<E>(_cause: impl std::error::Error) -> RaftError<E> {
    RaftError::Fatal(Fatal::Stopped)
}

fn cannot_store(error: io::Error) -> RaftError<SnapshotError> {
    tracing::warn!("cannot store a snapshot from the leader: {error}");
    stopped(error)
}
