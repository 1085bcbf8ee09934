//! What the prerelease of openraft 0.10 does not share with the stable release.

use openraft::raft::{AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteRequest};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Config, RaftTypeConfig};
use replink_openraft_core::internals::{Router, Topic};
use replink_tokio::CommittedRoster;

use crate::directory::Directory;
use crate::local::membership;

pub(crate) type AppendResult<C> = StreamAppendResult<C>;
pub(crate) type AppendResponse<C> = AppendEntriesResponse<C>;
pub(crate) type WireVoteRequest<C> = VoteRequest<C>;

pub(crate) fn append_response<C: RaftTypeConfig>(last: AppendResult<C>) -> AppendResponse<C> {
    match last {
        Ok(_) => AppendEntriesResponse::Success,
        Err(StreamAppendError::Conflict(_)) => AppendEntriesResponse::Conflict,
        Err(StreamAppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
    }
}

pub(crate) fn check_config(router: &Router, config: &Config) {
    if config.enable_leader_restore.is_none() {
        let message = "openraft's enable_leader_restore is on by default, so a leader that loses power can lose an \
             acknowledged write; set it to Some(false)";
        router.warn(Topic::LeaderRestore, router.cluster.replica(), message);
    }
}

/// Returns the roster for a stored membership, for a server that starts its cluster before its `Raft`.
pub fn roster<C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    stored: &StoredMembershipOf<C>,
) -> CommittedRoster {
    membership(directory, stored).roster()
}
