//! [`View`]: what follows from a node's configuration and its rosters together.

use std::collections::BTreeSet;
use std::time::Duration;

use replink_frame::{KeyId, ReplicaId};

use super::caller::Contact;
use super::{CommittedRoster, Member, Rosters};
use crate::config::{Address, Config, NodeConfig};
use crate::proto::mesh::Role;

/// The most addresses that a node takes from a learned roster (I-6). It dials each of them repeatedly.
const LEARNED_ADDRESSES_MAX: usize = 16;

/// The shortest time for which a peer's roster counts unless a peer repeats it.
const LIFETIME_MIN: Duration = Duration::from_secs(60);

/// The authenticated peer of an introduction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sender {
    /// The id that it has given. Only a pair secret proves it.
    pub(crate) replica: ReplicaId,
    pub(crate) key: KeyId,
    pub(crate) incarnation: u64,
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

    /// I-6: returns how long a peer's roster counts unless a peer repeats it.
    pub(super) fn lifetime(&self) -> Duration {
        LIFETIME_MIN.max(self.config.link.reconnect_max * 16)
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

    /// I-15: whether this replica may believe a roster from `sender`.
    pub(super) fn is_credible(&self, sender: Sender) -> bool {
        if self.has_pair_secrets() {
            return self.has_proved_id(sender) && self.is_voter(sender.replica);
        }
        self.is_accepted(sender)
    }

    /// Whether the key that `sender` has used is still accepted.
    pub(super) fn is_accepted(&self, sender: Sender) -> bool {
        self.config.auth.keys.iter().any(|ring| ring.ids().any(|key| key == sender.key))
    }

    /// Whether the member at `address` votes in the latest roster or in the committed one.
    pub(super) fn has_voter_at(&self, address: &Address) -> bool {
        let committed = self.rosters.committed.nodes();
        let mut nodes = self.config.nodes.iter().chain(&committed);
        nodes.any(|node| node.role == Role::Voter && node.address.canonical() == address.canonical())
    }

    /// I-6: returns the entries of the `learned` roster that add an address, as far as this node may dial
    /// them.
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
