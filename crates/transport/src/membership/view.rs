//! What the embedder has said about the membership, and what follows from it.

use std::collections::BTreeSet;

use replink_frame::{KeyId, ReplicaId};

use super::caller::Contact;
use super::{CommittedRoster, Member, Standing};
use crate::config::{Address, Config, NodeConfig};
use crate::mesh::Role;

/// The most addresses that a node takes from a learned roster (I-6). It dials each of them repeatedly.
const LEARNED_ADDRESSES_MAX: usize = 16;

/// What a node keeps of `set_roster`, besides the members to link with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rosters {
    local: ReplicaId,
    pub(crate) committed: CommittedRoster,
    /// The highest version of a roster that is known to have this replica.
    member_at: Option<u64>,
    /// The `cluster.nodes` of the last configuration.
    pub(crate) file: Vec<NodeConfig>,
    /// Set while the embedder replays rosters from before this replica joined: the members that the node had before.
    pub(crate) before_replay: Option<Vec<NodeConfig>>,
    /// Whether the members to link with differ from the committed ones.
    has_pending_change: bool,
}

impl Rosters {
    pub(crate) fn new(local: ReplicaId, joined_at: Option<u64>, file: Vec<NodeConfig>) -> Self {
        Self {
            local,
            committed: CommittedRoster::default(),
            member_at: joined_at,
            file,
            before_replay: None,
            has_pending_change: false,
        }
    }

    /// Adopts the arguments of `set_roster`.
    pub(crate) fn commit(&mut self, linked: &[NodeConfig], roster: CommittedRoster) {
        if self.has_local(&roster) {
            self.member_at = self.member_at.max(Some(roster.version()));
        }
        let committed = roster.nodes();
        let is_unchanged =
            linked.len() == committed.len() && linked.iter().all(|node| committed.contains(node));
        // An empty log has no roster to change. The founders' roster has successors, even if its version is 0.
        self.has_pending_change = !is_unchanged && !committed.is_empty();
        self.committed = roster;
    }

    /// Whether `roster` has this replica's id, and has not given it to a later member.
    pub(super) fn has_local(&self, roster: &CommittedRoster) -> bool {
        roster.get(self.local).is_some_and(|entry| self.member_at.is_none_or(|at| entry.joined <= at))
    }

    pub(crate) fn standing(&self) -> Standing {
        if self.has_local(&self.committed) { Standing::Member } else { Standing::Absent }
    }

    /// I-9: whether `roster` and the committed one both name their history, and differ in it.
    pub(super) fn is_foreign(&self, roster: &CommittedRoster) -> bool {
        self.committed.history().zip(roster.history()).is_some_and(|(own, other)| own != other)
    }

    /// Whether `roster` tells this replica something new (I-6).
    pub(crate) fn is_newer(&self, roster: &CommittedRoster) -> bool {
        roster.version() > self.committed.version()
            && self.member_at <= Some(roster.version())
            && !self.is_foreign(roster)
    }

    /// Whether a newer `roster` shows that this replica was removed (I-7).
    pub(super) fn is_removal(&self, roster: &CommittedRoster) -> bool {
        self.member_at.is_some() && !self.has_local(roster)
    }

    /// I-10: whether this replica knows of no successor to its committed roster.
    pub(super) fn is_settled(&self) -> bool {
        !self.has_pending_change && self.before_replay.is_none()
    }

    /// Whether the committed roster describes a cluster that this replica has been part of. The empty roster does not,
    /// and nor does one from before its join.
    pub(super) fn is_established(&self) -> bool {
        self.committed.version() > 0 && self.member_at <= Some(self.committed.version())
    }

    /// Returns the voters of the committed roster, or none unless it [is established](Self::is_established).
    pub(crate) fn committed_voters(&self) -> impl Iterator<Item = ReplicaId> {
        let members = if self.is_established() { self.committed.members() } else { &[] };
        members.iter().filter(|member| member.role == Role::Voter).map(|member| member.id)
    }
}

/// The authenticated peer of an introduction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sender {
    /// The id that it has given. Only a pair secret proves it.
    pub(crate) replica: ReplicaId,
    pub(crate) key: KeyId,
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

    /// I-10: returns the voters of which a majority must have stored any successor of the committed roster.
    pub(super) fn own_voters(&self) -> BTreeSet<ReplicaId> {
        if self.rosters.is_established() {
            return self.rosters.committed_voters().collect();
        }
        self.config.nodes.iter().filter(|node| node.role == Role::Voter).map(|node| node.id).collect()
    }

    /// Whether `replica` is linked, and votes in the latest roster or in the committed one.
    pub(super) fn is_voter(&self, replica: ReplicaId) -> bool {
        self.config.node(replica).is_some_and(|node| {
            node.role == Role::Voter || self.rosters.committed_voters().any(|voter| voter == replica)
        })
    }

    /// Whether `contact` is a voter, at the address that the embedder has given for it.
    pub(super) fn is_voter_contact(&self, contact: &Contact) -> bool {
        self.is_voter(contact.replica) && self.is_configured(contact.replica, &contact.address)
    }

    /// Whether the embedder links with `replica` at `address`.
    pub(crate) fn is_configured(&self, replica: ReplicaId, address: &Address) -> bool {
        self.config.node(replica).is_some_and(|node| node.address == *address)
    }

    /// Whether a newer `roster` may have given the id of `contact` to another member, at another address.
    ///
    /// Pair secrets rule that out, because their ids are never reused.
    pub(super) fn is_replaced(&self, contact: &Contact, roster: &CommittedRoster) -> bool {
        let is_new = |member: &&Member| member.joined > self.rosters.committed.version();
        let successor = roster.get(contact.replica).filter(is_new);
        !self.has_pair_secrets() && successor.is_some_and(|member| member.address != contact.address)
    }

    /// Whether this replica expects each peer to prove its id.
    pub(super) fn has_pair_secrets(&self) -> bool {
        self.config.auth.pairwise.is_some()
    }

    /// Whether this replica has a key that is valid with `peer`.
    pub(super) fn has_key_for(&self, peer: ReplicaId) -> bool {
        self.config.auth.keys.iter().any(|ring| ring.ids_between(self.local(), peer).next().is_some())
    }

    /// Whether `sender` has used its pair secret, and not a shared key that is still accepted.
    pub(super) fn has_proved_id(&self, sender: Sender) -> bool {
        let mut rings = self.config.auth.keys.iter();
        rings.any(|ring| ring.ids_of_pair(self.local(), sender.replica).any(|key| key == sender.key))
    }

    /// I-6: whether this replica may believe a roster from `sender`.
    pub(super) fn is_credible(&self, sender: Sender) -> bool {
        if self.has_pair_secrets() {
            return self.has_proved_id(sender) && self.is_voter(sender.replica);
        }
        self.config.auth.keys.iter().any(|ring| ring.ids().any(|key| key == sender.key))
    }

    /// I-6: returns the entries of the `learned` roster that add an address, as far as this node may dial them.
    pub(crate) fn learned_nodes(&self, learned: &CommittedRoster) -> Vec<NodeConfig> {
        let is_allowed = |address: &Address| match address {
            Address::Ip(address) => self.config.auth.allows(address.ip()),
            Address::Name { .. } => true, // The node checks what it resolves to.
        };
        let mut nodes = learned.nodes();
        nodes.retain(|node| {
            node.id != self.local()
                && !self.is_configured(node.id, &node.address)
                && self.has_key_for(node.id)
                && is_allowed(&node.address)
        });
        // The leader is a voter, and only the leader is needed to catch up.
        nodes.sort_by_key(|node| node.role != Role::Voter);
        nodes.truncate(LEARNED_ADDRESSES_MAX);
        nodes
    }
}
