//! What the embedder has said about the membership.

use replink_frame::ReplicaId;

use super::caller::Contact;
use super::{CommittedRoster, Member, Standing};
use crate::config::{Config, NodeConfig};
use crate::mesh::Role;

/// What a node keeps of `set_roster`, besides the members to link with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rosters {
    local: ReplicaId,
    pub(crate) committed: CommittedRoster,
    /// The highest version of a roster that is known to have this replica.
    member_at: Option<u64>,
    /// The `cluster.nodes` of the last configuration.
    pub(crate) file: Vec<NodeConfig>,
}

impl Rosters {
    pub(crate) fn new(local: ReplicaId, joined_at: Option<u64>, file: Vec<NodeConfig>) -> Self {
        Self { local, committed: CommittedRoster::default(), member_at: joined_at, file }
    }

    pub(crate) fn commit(&mut self, roster: CommittedRoster) {
        if self.has_local(&roster) {
            self.member_at = self.member_at.max(Some(roster.version()));
        }
        self.committed = roster;
    }

    /// Whether `roster` has this replica's id, and has not given it to a later member.
    pub(super) fn has_local(&self, roster: &CommittedRoster) -> bool {
        roster.get(self.local).is_some_and(|entry| self.member_at.is_none_or(|at| entry.joined <= at))
    }

    pub(crate) fn standing(&self) -> Standing {
        if self.has_local(&self.committed) { Standing::Member } else { Standing::Absent }
    }

    /// Whether `roster` tells this replica something new (I-6).
    pub(crate) fn is_newer(&self, roster: &CommittedRoster) -> bool {
        roster.version() > self.committed.version() && self.member_at <= Some(roster.version())
    }

    /// Whether a newer `roster` shows that this replica was removed (I-7).
    pub(super) fn is_removal(&self, roster: &CommittedRoster) -> bool {
        self.member_at.is_some() && !self.has_local(roster)
    }
}

/// The settings of a node that answers introductions.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// Its `nodes` are the members to link with, and this replica.
    pub(crate) config: &'a Config,
    pub(crate) rosters: &'a Rosters,
}

impl View<'_> {
    pub(super) fn local(&self) -> ReplicaId {
        self.rosters.local
    }

    pub(super) fn is_voter(&self, replica: ReplicaId) -> bool {
        self.config.node(replica).is_some_and(|node| node.role == Role::Voter)
    }

    /// Whether a newer `roster` may have given the id of `contact` to another member, at another address.
    pub(super) fn is_replaced(&self, contact: &Contact, roster: &CommittedRoster) -> bool {
        let is_new = |member: &&Member| member.joined > self.rosters.committed.version();
        roster.get(contact.replica).filter(is_new).is_some_and(|member| member.address != contact.address)
    }

    /// Whether a peer can only authenticate as itself.
    pub(super) fn has_pair_secrets(&self) -> bool {
        self.config.auth.pairwise.is_some()
    }
}
