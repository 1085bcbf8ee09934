//! [`Joins`]: the member's side of joins, from the proposal of an id to the reply (I-8).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use super::request::lost_disk;
use super::wire::Reply;
use super::{CommittedRoster, Decision, Member, Proposal, Sender, View};
use crate::config::Address;
use crate::proto::mesh::Role;

/// The most joins that wait for the embedder. The rest of the quota of introductions stays free for
/// announcements.
const OPEN_MAX: usize = 4;

/// How long an id stays reserved for the joiner that it was proposed to. Its entry may be on its way through
/// the log.
const PROPOSAL_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Joins {
    /// The joins that have no reply yet, by the token of their connection.
    open: BTreeMap<u64, OpenJoin>,
    /// The address that each reserved id was proposed to, and when the reservation ends.
    proposals: BTreeMap<ReplicaId, (Address, Instant)>,
    /// The highest id of any roster so far. Counting on from it avoids reusing an id for as long as
    /// possible.
    highest_id: Option<ReplicaId>,
}

struct OpenJoin {
    address: Address,
    from: Sender,
    /// The member that had the joiner's address when it asked.
    known: Option<ReplicaId>,
    /// The joiner's id, if it has authenticated with a pair secret.
    id: Option<ReplicaId>,
    /// Why this node's roster rules the join out. That roster may be stale and a refusal is final, so the
    /// joiner is told only if the embedder accepts, which shows that this node leads.
    conflict: Option<String>,
    is_accepted: bool,
}

impl Joins {
    /// Opens a join. Returns what to show the embedder, or else the reply.
    pub(super) fn open(
        &mut self,
        token: u64,
        (address, from): (&Address, Sender),
        (view, learned): (View<'_>, Option<&CommittedRoster>),
        now: Instant,
    ) -> Result<Proposal, Reply> {
        if self.open.len() >= OPEN_MAX {
            return Err(Reply::Retry);
        }
        // A roster may still have an old address for this replica, but its own entry has the present one.
        if view.config.node(view.local()).is_some_and(|own| is_same(&own.address, address)) {
            return Err(Reply::refused(&format!("{address} is the address of replica {}", view.local())));
        }
        // I-2: only a pair secret proves the joiner's id.
        let id = view.has_pair_secrets().then_some(from.replica);
        let joined = view.rosters.committed.version().saturating_add(1);
        let linked = view.config.nodes.iter().map(|node| Member { joined, ..node.clone().into() });
        let members: Vec<_> = view.rosters.committed.members().iter().cloned().chain(linked).collect();
        let at_address = members.iter().find(|member| is_same(&member.address, address));
        let known = at_address.or_else(|| members.iter().find(|member| Some(member.id) == id));
        let conflict = known.and_then(|member| match id {
            _ if at_address.is_none() => {
                Some(format!("replica {} is a member at another address", member.id))
            }
            Some(id) if id == member.id => None,
            None if member.id != view.local() => None,
            _ => Some(format!("{address} is the address of replica {}", member.id)),
        });
        let member = if let Some(member) = known {
            member.clone()
        } else {
            let is_learned = |id| learned.is_some_and(|roster| roster.get(id).is_some());
            let is_taken = |id| is_learned(id) || members.iter().any(|member| member.id == id);
            let id = id.map_or_else(|| self.reserve_id(address, is_taken, now), Ok)?;
            Member::new(id, address.clone(), Role::Standby, joined)
        };
        let proposal = Proposal {
            member,
            is_known: known.is_some(),
            is_voter: conflict.is_none() && view.has_voter_at(address),
            acceptor: view.local(),
            incarnation: from.incarnation,
        };
        let known = at_address.map(|member| member.id);
        self.open.insert(
            token,
            OpenJoin { address: address.clone(), from, known, id, conflict, is_accepted: false },
        );
        Ok(proposal)
    }

    fn reserve_id(
        &mut self,
        address: &Address,
        is_taken: impl Fn(ReplicaId) -> bool,
        now: Instant,
    ) -> Result<ReplicaId, Reply> {
        self.proposals.retain(|&id, (_, until)| now < *until && !is_taken(id));
        let repeated =
            self.proposals.iter().find(|(_, (other, _))| is_same(other, address)).map(|(&id, _)| id);
        let first = self.highest_id.map_or(0, |id| id.0.wrapping_add(1));
        let mut ids = (0..=u8::MAX).map(|offset| ReplicaId(first.wrapping_add(offset)));
        match repeated.or_else(|| ids.find(|&id| !is_taken(id) && !self.proposals.contains_key(&id))) {
            Some(id) => {
                self.proposals.insert(id, (address.clone(), now + PROPOSAL_LIFETIME));
                Ok(id)
            }
            None if self.proposals.is_empty() => Err(Reply::refused("all 256 replica ids are in use")),
            None => Err(Reply::Retry),
        }
    }

    /// Applies the embedder's decision. Returns the joiner's address and the reply, unless the join now waits
    /// for its commit or its connection has ended.
    pub(super) fn decide(
        &mut self,
        token: u64,
        decision: Decision,
        view: View<'_>,
        address_of: impl Fn(ReplicaId) -> Option<Address>,
    ) -> Option<(Address, Reply)> {
        let join = self.open.get_mut(&token)?;
        let reply = match decision {
            // The log may have stored the member's promotion while the request waited for the embedder.
            Decision::AcceptUnlessVoter
                if join.known.is_some() && join.conflict.is_none() && view.has_voter_at(&join.address) =>
            {
                Reply::refused(&lost_disk(join.known?))
            }
            Decision::Accept | Decision::AcceptUnlessVoter => {
                join.is_accepted = true;
                Reply::refused(join.conflict.as_ref()?)
            }
            Decision::Redirect(leader) => {
                address_of(leader).map_or(Reply::Retry, |address| Reply::Redirect(leader, address))
            }
            Decision::Refuse(reason) => {
                self.proposals.retain(|_, (address, _)| !is_same(address, &join.address));
                Reply::refused(&reason)
            }
            Decision::Undecided => Reply::Retry,
        };
        Some((self.open.remove(&token)?.address, reply))
    }

    /// Closes and returns an accepted join that `committed` has a member for.
    pub(super) fn poll_joined(&mut self, committed: &CommittedRoster) -> Option<(u64, Member)> {
        let (token, member) =
            self.open.iter().filter(|(_, join)| join.is_accepted).find_map(|(&token, join)| {
                let is_joiner = |member: &&Member| {
                    is_same(&member.address, &join.address) && join.id.is_none_or(|id| id == member.id)
                };
                Some((token, committed.members().iter().find(is_joiner)?.clone()))
            })?;
        self.open.remove(&token);
        Some((token, member))
    }

    /// Forgets a join whose connection has ended.
    pub(super) fn close(&mut self, token: u64) {
        self.open.remove(&token);
    }

    /// Applies a new roster or configuration. Closes the joins whose keys no longer suffice, and returns
    /// their tokens.
    pub(super) fn reconfigure(&mut self, view: View<'_>) -> Vec<u64> {
        let committed = view.rosters.committed.members().iter().map(|member| member.id);
        self.highest_id =
            view.config.nodes.iter().map(|node| node.id).chain(committed).chain(self.highest_id).max();

        let retired = self.open.iter().filter(|(_, join)| !join.has_valid_key(view));
        let tokens: Vec<_> = retired.map(|(&token, _)| token).collect();
        self.open.retain(|token, _| !tokens.contains(token));
        tokens
    }

    pub(super) fn check_invariants(&self, view: View<'_>) {
        assert!(self.open.len() <= OPEN_MAX, "too many joins wait");
        for join in self.open.values() {
            assert!(join.has_valid_key(view), "the join of {} has outlived its key", join.address);
            assert!(!join.is_accepted || join.conflict.is_none(), "a conflicting join was accepted");
        }
    }
}

impl OpenJoin {
    /// I-3, I-8: whether a new join with the same key would reach the embedder.
    fn has_valid_key(&self, view: View<'_>) -> bool {
        if view.has_pair_secrets() { view.has_proved_id(self.from) } else { view.is_accepted(self.from) }
    }
}

fn is_same(one: &Address, other: &Address) -> bool {
    one.canonical() == other.canonical()
}
