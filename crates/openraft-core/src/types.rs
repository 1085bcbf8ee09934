//! [`Types`]: what this crate knows of one openraft version's votes and log, and the append that is built
//! from them.

use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A value that travels in a request or a reply.
pub trait Value: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Value for T {}

/// The types of one application on one version of openraft.
pub trait Types: Send + Sync + 'static {
    type NodeId: Value + Clone + Eq + Display;
    type Vote: Value + Clone + Eq;
    type LogId: Value + Clone + Ord + Display;
    type Entry: Value;

    fn log_id(entry: &Self::Entry) -> Self::LogId;

    fn index(log_id: &Self::LogId) -> u64;

    /// Returns the owner of `vote`, if a majority has granted it.
    fn leader(vote: &Self::Vote) -> Option<Self::NodeId>;

    /// Returns whether the entry `log_id` was written by a later leader than the owner of `vote`.
    fn is_from_later_leader(log_id: &Self::LogId, vote: &Self::Vote) -> bool;

    /// Returns whether `vote` deposes the owner of `other`.
    fn is_higher(vote: &Self::Vote, other: &Self::Vote) -> bool;
}

/// Raft's `AppendEntries` request.
pub struct Append<T: Types> {
    pub vote: T::Vote,
    pub prev_log_id: Option<T::LogId>,
    pub entries: Vec<T::Entry>,
    pub leader_commit: Option<T::LogId>,
}

impl<T: Types> Append<T> {
    /// Returns the last entry that a follower has once it has stored the first `count` of `entries`.
    pub(crate) fn log_id_after(&self, count: usize) -> Option<T::LogId> {
        self.entries[..count].last().map(T::log_id).or_else(|| self.prev_log_id.clone())
    }

    /// Returns the last entry that a follower has once it has accepted the whole request.
    pub fn last_log_id(&self) -> Option<T::LogId> {
        self.log_id_after(self.entries.len())
    }
}

/// The response to an [`Append`]: the last entry that the follower now shares with the leader.
pub type Appended<T> = Result<Option<<T as Types>::LogId>, Rejection<T>>;

/// Why a follower has not accepted an [`Append`]. The names and the order of the variants are on the wire.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub enum Rejection<T: Types> {
    /// The follower lacks this entry, which is the request's `prev_log_id`.
    Conflict(T::LogId),
    HigherVote(T::Vote),
}

/// The response to a snapshot. The name of the field is on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotResponse<V> {
    /// The follower's vote.
    pub(crate) vote: V,
}
