//! [`Version`]: describes the types of openraft 0.9 to the core.

use std::marker::PhantomData;

use openraft::{CommittedLeaderId, LogId, RaftLogId, RaftTypeConfig, Vote};
use replink_openraft_core::internals::Types;

pub(crate) struct Version<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Types for Version<C> {
    type NodeId = C::NodeId;
    type Vote = Vote<C::NodeId>;
    type LogId = LogId<C::NodeId>;
    type Entry = C::Entry;

    fn log_id(entry: &C::Entry) -> Self::LogId {
        entry.get_log_id().clone()
    }

    fn index(log_id: &Self::LogId) -> u64 {
        log_id.index
    }

    fn leader(vote: &Self::Vote) -> Option<C::NodeId> {
        vote.leader_id.voted_for().filter(|_| vote.committed)
    }

    fn is_from_later_leader(log_id: &Self::LogId, vote: &Self::Vote) -> bool {
        let owner = vote.leader_id.voted_for().unwrap_or_default();
        log_id.leader_id > CommittedLeaderId::new(vote.leader_id.term, owner)
    }

    fn is_higher(vote: &Self::Vote, other: &Self::Vote) -> bool {
        // With `single-term-leader`, comparing the whole votes of two leaders of one term would panic.
        if vote.committed && other.committed { vote.leader_id > other.leader_id } else { vote > other }
    }
}
