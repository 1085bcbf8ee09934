//! [`Tracker`]: what a node does with the rosters and joins that reach it. It does no I/O.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;

use super::announcer::Announcer;
use super::caller::Contact;
use super::conversation::CallError;
use super::joins::Joins;
use super::wire::{Reply, Request};
use super::{CommittedRoster, Decision, Member, View};
use crate::config::Address;
use crate::mesh::Jitter;

/// The shortest lifetime of a learned roster that no peer confirms.
const LEARNED_LIFETIME_MIN: Duration = Duration::from_secs(60);

/// A change of the membership that an introduction has brought about. Its `Display` text is for an operator.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MembershipEvent {
    /// This node has given a joiner its id.
    Joined(Member),
    /// This node has refused a joiner.
    JoinRefused {
        /// The address that the joiner gave as its own.
        address: Address,
        /// The reason that the joiner got.
        reason: String,
    },
    /// A peer has a newer roster. This node links with its members too, until its own roster is as new.
    Learned {
        /// The peer.
        from: ReplicaId,
        /// Its committed roster.
        roster: CommittedRoster,
    },
    /// A peer has a newer roster that lacks this replica, or gives its id to another. The node keeps running until the
    /// embedder stops it.
    Removed {
        /// The peer.
        from: ReplicaId,
        /// The version of its committed roster.
        version: u64,
    },
}

impl MembershipEvent {
    /// Returns a stable one-word name for the kind of event.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Joined(_) => "joined",
            Self::JoinRefused { .. } => "join_refused",
            Self::Learned { .. } => "learned",
            Self::Removed { .. } => "removed",
        }
    }
}

impl fmt::Display for MembershipEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(member) => write!(f, "{} has joined as replica {}", member.address, member.id),
            Self::JoinRefused { address, reason } => {
                write!(f, "refused the join of {address}: {}", reason.escape_debug())
            }
            Self::Learned { from, roster } => {
                let ids: Vec<_> = roster.members().iter().map(|member| member.id.to_string()).collect();
                let (version, ids) = (roster.version(), ids.join(", "));
                write!(
                    f,
                    "replica {from} has the newer roster {version}; linking with its members too: {ids}"
                )
            }
            Self::Removed { from, version } => write!(
                f,
                "this replica is not a member in roster {version}, which replica {from} has committed; stop it, or join \
                 again with an empty log"
            ),
        }
    }
}

/// What the node must do for a [`Tracker`]. A `u64` is the token of an incoming introduction.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Announce [`Tracker::roster_for`] this contact, and report the end with [`Tracker::handle_announced`].
    Announce(Contact),
    Reply(u64, Reply),
    /// Ask the embedder about a joiner, and report the answer with [`Tracker::handle_decision`].
    Ask {
        token: u64,
        proposal: (Member, bool),
        data: Bytes,
    },
    /// Link with the members of this roster too, in place of the one learned before.
    Learn(Option<CommittedRoster>),
    Report(MembershipEvent),
}

/// The membership state of a node that answers introductions.
///
/// After each input the node calls [`Tracker::poll`], and then carries out every [`Tracker::next_action`].
#[derive(Default)]
pub(crate) struct Tracker {
    announcer: Announcer,
    joins: Joins,
    learned: Option<Learned>,
    /// The version of the roster that showed this replica's removal.
    removed_at: Option<u64>,
    actions: VecDeque<Action>,
}

/// The newest roster that a peer has announced, while the embedder's is older.
struct Learned {
    roster: CommittedRoster,
    /// When to ask the members whether it still holds.
    confirm_at: Option<Instant>,
    expires: Instant,
}

impl Tracker {
    /// Applies a new roster or configuration.
    pub(crate) fn reconfigure(&mut self, view: View<'_>) {
        let committed = &view.rosters.committed;
        self.removed_at
            .take_if(|version| committed.version() >= *version && view.rosters.has_local(committed));
        if self.learned.take_if(|learned| !view.rosters.is_newer(&learned.roster)).is_some() {
            self.actions.push_back(Action::Learn(None)); // I-6
        }
        self.joins.reconfigure(view);
        self.announcer.reconfigure(view, self.learned.as_ref().map(|learned| &learned.roster));
    }

    /// Handles the request of an incoming introduction.
    pub(crate) fn handle_request(
        &mut self,
        (token, from): (u64, ReplicaId),
        request: Request,
        view: View<'_>,
        now: Instant,
    ) {
        match request {
            Request::Roster(roster) => {
                self.actions.push_back(Action::Reply(token, Reply::Roster(view.rosters.committed.clone())));
                self.handle_roster(from, roster, view, now);
            }
            Request::Join { address, data } => {
                let id = view.has_pair_secrets().then_some(from); // I-2
                let learned = self.learned.as_ref().map(|learned| &learned.roster);
                match self.joins.open(token, (&address, id), (view, learned), now) {
                    Ok(proposal) => self.actions.push_back(Action::Ask { token, proposal, data }),
                    Err(reply) => self.reply_to_joiner(token, address, reply),
                }
            }
        }
    }

    /// Handles the end of an incoming introduction that has got no reply.
    pub(crate) fn handle_closed(&mut self, token: u64) {
        self.joins.close(token);
    }

    /// Handles the embedder's decision about a join.
    pub(crate) fn handle_decision(&mut self, token: u64, decision: Decision, view: View<'_>) {
        let address_of = |id| {
            let learned = self.learned.as_ref().and_then(|learned| learned.roster.get(id));
            let linked = || view.config.node(id).map(|node| node.address.clone());
            learned.map(|member| member.address.clone()).or_else(linked)
        };
        if let Some((address, reply)) = self.joins.decide(token, decision, address_of) {
            self.reply_to_joiner(token, address, reply);
        }
    }

    fn reply_to_joiner(&mut self, token: u64, address: Address, reply: Reply) {
        if let Reply::Refused(reason) = &reply {
            self.actions
                .push_back(Action::Report(MembershipEvent::JoinRefused { address, reason: reason.clone() }));
        }
        self.actions.push_back(Action::Reply(token, reply));
    }

    /// I-5: returns the roster to announce to `contact`.
    ///
    /// A replaced member gets the learned one. Its link keeps out the new owner of its id, who may be the only source of
    /// the log, so the committed roster might never advance.
    pub(crate) fn roster_for<'a>(&'a self, contact: &Contact, view: View<'a>) -> &'a CommittedRoster {
        let learned = self.learned.as_ref().map(|learned| &learned.roster);
        learned.filter(|roster| view.is_replaced(contact, roster)).unwrap_or(&view.rosters.committed)
    }

    /// Handles the end of an [`Action::Announce`].
    pub(crate) fn handle_announced(
        &mut self,
        contact: &Contact,
        result: Result<(ReplicaId, Reply), CallError>,
        view: View<'_>,
        now: Instant,
    ) {
        self.announcer.handle_end(contact, result.as_ref().err());
        if let Ok((from, Reply::Roster(roster))) = result {
            self.handle_roster(from, roster, view, now);
        }
    }

    /// I-6, I-7: handles a peer's committed roster.
    fn handle_roster(&mut self, from: ReplicaId, roster: CommittedRoster, view: View<'_>, now: Instant) {
        let version = roster.version();
        let newest = self.learned.as_ref().map(|learned| learned.roster.version());
        if !view.rosters.is_newer(&roster) || Some(version) < newest {
            return;
        }
        if view.has_pair_secrets() && !view.is_voter(from) {
            if Some(version) > newest {
                self.announcer.ask(|contact| view.is_voter(contact.replica));
            }
            return;
        }
        if !view.rosters.has_local(&roster) {
            if view.rosters.is_removal(&roster) && self.removed_at.is_none() {
                self.removed_at = Some(version);
                self.actions.push_back(Action::Report(MembershipEvent::Removed { from, version }));
            }
            return;
        }
        if self.learned.as_ref().is_none_or(|learned| learned.roster != roster) {
            self.announcer.reconfigure(view, Some(&roster));
            self.actions.push_back(Action::Learn(Some(roster.clone())));
            self.actions.push_back(Action::Report(MembershipEvent::Learned { from, roster: roster.clone() }));
        }
        self.announcer.ask(|contact| view.is_replaced(contact, &roster));
        let lifetime = LEARNED_LIFETIME_MIN.max(view.config.link.reconnect_max * 16);
        self.learned =
            Some(Learned { roster, confirm_at: Some(now + lifetime / 2), expires: now + lifetime });
    }

    /// Runs the timers, and reacts to the links that are up.
    pub(crate) fn poll(
        &mut self,
        view: View<'_>,
        is_up: impl Fn(ReplicaId) -> bool,
        now: Instant,
        random: u64,
    ) {
        if self.learned.take_if(|learned| learned.expires <= now).is_some() {
            self.announcer.reconfigure(view, None);
            self.actions.push_back(Action::Learn(None));
        }
        if self.learned.as_mut().is_some_and(|learned| learned.confirm_at.take_if(|at| *at <= now).is_some())
        {
            self.announcer.ask(|_| true);
        }
        let committed = &view.rosters.committed;
        while let Some((token, member)) = self.joins.poll_joined(committed) {
            self.actions.push_back(Action::Reply(token, Reply::Joined(member.id, committed.clone())));
            self.actions.push_back(Action::Report(MembershipEvent::Joined(member)));
        }
        let contacts = self.announcer.poll(view, is_up, now, &mut Jitter::new(random));
        self.actions.extend(contacts.into_iter().map(Action::Announce));
    }

    pub(crate) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns when to call [`Tracker::poll`].
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let learned = self.learned.as_ref().map(|learned| learned.confirm_at.unwrap_or(learned.expires));
        learned.into_iter().chain(self.announcer.next_timeout()).min()
    }

    /// Returns the version of the roster that showed this replica's removal.
    pub(crate) fn removed_at(&self) -> Option<u64> {
        self.removed_at
    }
}
