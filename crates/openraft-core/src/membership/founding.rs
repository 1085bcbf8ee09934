//! [`Founding`]: decides whether a replica with an empty log may found the cluster. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use replink_tokio::ReplicaId;

/// What a linked peer has said about its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerLog {
    /// It has not answered.
    Unknown,
    /// It has no entry from any leader.
    Empty,
    /// It has such an entry.
    Written,
}

impl PeerLog {
    /// Classifies a log by the index of its last entry. A founder writes entry 0 itself, without a leader.
    pub fn ending_at(last_index: Option<u64>) -> Self {
        if last_index > Some(0) { Self::Written } else { Self::Empty }
    }
}

/// The result of one round of questions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The replica may found the cluster, if it had listened for long enough when it asked.
    NoCluster,
    /// The cluster exists. Every later round has this result too.
    Exists,
    /// A linked peer has not answered, and may have a log.
    SilentPeer,
    /// Too few founders have answered to elect a leader.
    NoMajority,
}

impl Verdict {
    /// Completes the sentence "it waits for", with the remedy.
    pub(super) fn awaited(self) -> &'static str {
        match self {
            Self::NoCluster => "members that may yet announce themselves",
            Self::Exists => "a leader of the existing cluster; start the other voters with their logs",
            Self::SilentPeer => "a linked replica that has not started its Raft yet",
            Self::NoMajority => "a majority of the founders; start them",
        }
    }
}

/// What a replica with an empty log has found out so far.
#[derive(Default, Debug)]
pub struct Founding {
    has_seen_cluster: bool,
}

impl Founding {
    /// Judges the `logs` of all linked peers. `knows_cluster` says that the replica has other proof of the
    /// cluster, such as an announced roster.
    pub fn judge(
        &mut self,
        other_founders: &BTreeSet<ReplicaId>,
        logs: &BTreeMap<ReplicaId, PeerLog>,
        knows_cluster: bool,
    ) -> Verdict {
        self.has_seen_cluster |= knows_cluster || logs.values().any(|&log| log == PeerLog::Written);
        if self.has_seen_cluster {
            return Verdict::Exists;
        }
        if logs.values().any(|&log| log == PeerLog::Unknown) {
            return Verdict::SilentPeer;
        }
        let answered = other_founders.iter().filter(|id| logs.contains_key(id)).count();
        // Together with this replica, half of the other founders are a majority.
        if 2 * answered < other_founders.len() { Verdict::NoMajority } else { Verdict::NoCluster }
    }
}
