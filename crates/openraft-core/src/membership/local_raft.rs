//! [`LocalRaft`]: what the rules of membership need from this node's `Raft`.

use std::collections::BTreeMap;
use std::fmt::Display;

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::members::Membership;
use crate::replica::Replica;

/// This node's `Raft`, together with its group's `Directory`.
pub trait LocalRaft: Send + Sync + 'static {
    /// openraft's node ID.
    type Id: Clone + Eq + Display + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// openraft's record of a node.
    type Record: Send;

    /// Returns this node's ID.
    fn id(&self) -> &Self::Id;

    /// Returns the present state, once Raft has read its log. Returns `None` if Raft has stopped.
    fn state(&mut self) -> impl Future<Output = Option<RaftState<Self::Id>>> + Send;

    /// Waits until a membership, the vote or the leader may differ from the last [`state`](Self::state), or
    /// Raft has stopped. `with_entries` also ends the wait when an entry is stored or applied. This is
    /// cancel-safe.
    fn changed(&mut self, with_entries: bool) -> impl Future<Output = ()> + Send;

    /// Returns the directory's record for a joiner and the place that it names, or `None` if the joiner is
    /// refused.
    fn record(&self, id: &Self::Id, proposed: Replica) -> Option<(Self::Record, Replica)>;

    /// Adds a learner if the latest membership still has `version`. Returns whether that has committed.
    fn add_learner(&self, id: Self::Id, record: Self::Record, version: u64) -> BoxFuture<'static, bool>;

    /// Stops or resumes this node's campaigns. It does nothing if Raft's configuration has turned them off.
    fn allow_elections(&self, is_allowed: bool);
}

/// A node's Raft state at one moment.
pub struct RaftState<Id> {
    /// The last membership in the log, which openraft calls *effective*.
    pub latest: Membership<Id>,
    /// The last membership that this node knows to be committed.
    pub committed: Membership<Id>,
    /// The leader, if this node knows one.
    pub leader: Option<Id>,
    /// `None` in term 0.
    pub vote: Option<Vote<Id>>,
}

/// A node's vote, and how far its log has come in that vote's term.
pub struct Vote<Id> {
    /// The node that has the vote.
    pub candidate: Id,
    /// Whether the candidate has won.
    pub is_elected: bool,
    /// Whether the log has an entry that the candidate has written in this term.
    pub has_stored_entry: bool,
    /// Whether the state machine has applied such an entry.
    pub has_applied_entry: bool,
}

/// What a leader knows about another node's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// This node does not lead.
    Unknown,
    /// The membership lacks the other node.
    NotMember,
    /// The other node has acknowledged no entry to this leader.
    Nothing,
    /// It has acknowledged entries.
    Entries,
}

impl Progress {
    /// Looks `id` up in openraft's metric `replication`, which has each node's last acknowledged entry.
    pub fn of<Id: Ord, LogId>(id: &Id, replication: Option<&BTreeMap<Id, Option<LogId>>>) -> Self {
        match replication.map(|nodes| nodes.get(id)) {
            None => Self::Unknown,
            Some(None) => Self::NotMember,
            Some(Some(None)) => Self::Nothing,
            Some(Some(Some(_))) => Self::Entries,
        }
    }
}
