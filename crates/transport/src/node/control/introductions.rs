//! Control's side of introductions: it feeds the [`Tracker`] and carries out its actions.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use replink_frame::{ReplicaId, Status};
use replink_handshake::Peer;

use super::diagnostics::Origin;
use super::handshakes::{Candidate, Introduction};
use super::{BUSY_RETRY_MS, Control};
use crate::config::Address;
use crate::driver::{Driver, Token};
use crate::membership::internals::{CallError, Caller, Contact, Reply, Request};
use crate::membership::{Action, Decision, JoinRequest, Sender, Tracker};
use crate::mesh::DRAINING_RETRY_MS;
use crate::node::mailbox::ControlCommand;

/// The most authenticated incoming introductions at a time (I-3).
const INCOMING_MAX: usize = 16;

/// With pair secrets, the most of them from one replica. A removed one must not keep the members from healing.
const INCOMING_PER_REPLICA_MAX: usize = 4;

impl<D: Driver> Control<D> {
    /// Starts to read the request of an authenticated introduction, or refuses it.
    pub(super) fn admit_introduction(&mut self, candidate: Candidate<D::Socket>, driver: &mut D) {
        let (now, settings) = (driver.now(), Arc::clone(&self.settings));
        // A reload may have happened during the handshake.
        let (status, retry_after_ms) = if self.state.is_stopping_or_stopped() {
            (Status::DRAINING, DRAINING_RETRY_MS)
        } else if settings.membership().is_none() {
            (Status::NOT_ALLOWED, 0)
        } else if self.accepted_sender(candidate.peer()).is_none() {
            (Status::UNKNOWN_KEY, 0)
        } else if !self.has_capacity_for_introduction(candidate.peer().replica) {
            (Status::BUSY, BUSY_RETRY_MS)
        } else {
            let deadline = now + settings.config.auth.handshake_timeout;
            let outcome = self.handshakes.admit_introduction(candidate, deadline, &settings.endpoint, driver);
            return outcome.into_iter().for_each(|outcome| self.handle_outcome(outcome, driver));
        };
        let origin = Origin::Replica(candidate.peer().replica);
        self.reject(candidate.reject(status, retry_after_ms, now), origin, driver);
    }

    /// Returns the sender of an introduction if its key is accepted. A reload may retire that key at any step.
    fn accepted_sender(&self, peer: &Peer) -> Option<Sender> {
        let key = peer.authentication.key_id()?;
        let is_accepted = self.settings.mesh.keys.iter().flatten().any(|&accepted| accepted == key);
        is_accepted.then_some(Sender { replica: peer.replica, key })
    }

    fn has_capacity_for_introduction(&self, from: ReplicaId) -> bool {
        let dialers = self.handshakes.incoming_introductions();
        let has_pair_secrets = self.settings.config.auth.pairwise.is_some();
        let own = dialers.clone().filter(|&dialer| has_pair_secrets && dialer == from);
        dialers.count() < INCOMING_MAX && own.count() < INCOMING_PER_REPLICA_MAX
    }

    /// Passes the progress of an introduction to the tracker.
    pub(super) fn handle_introduction(&mut self, introduction: Introduction, driver: &mut D) {
        // After `set_nodes` has ended the introductions, those in flight time out.
        let Some(view) = self.settings.membership() else { return };
        let now = driver.now();
        match introduction {
            Introduction::Request { token, from, request } => match self.accepted_sender(&from) {
                Some(sender) => self.tracker.handle_request(token.0, sender, request, view, now),
                None => self.reply(token, &Reply::Retry, driver),
            },
            Introduction::Unanswered { token, from, error } => {
                tracing::debug!(replica = %self.shared.replica, %from, "an introduction has ended early: {error}");
                self.tracker.handle_closed(token.0);
            }
            Introduction::Announced { contact, result } => {
                let result = result.and_then(|(from, reply)| {
                    let sender =
                        self.accepted_sender(&from).ok_or_else(|| io::Error::other("its key was retired"))?;
                    Ok((sender, reply))
                });
                self.diagnostics.announced(&contact, result.as_ref().err());
                self.tracker.handle_announced(&contact, result, view, now);
            }
        }
    }

    pub(super) fn handle_decision(&mut self, token: Token, decision: Decision) {
        if let Some(view) = self.settings.membership() {
            self.tracker.handle_decision(token.0, decision, view);
        }
    }

    pub(super) fn reconfigure_tracker(&mut self) {
        match self.settings.membership() {
            Some(view) => self.tracker.reconfigure(view),
            None => self.tracker = Tracker::default(),
        }
    }

    /// Runs the tracker until it has nothing more to do.
    pub(super) fn run_tracker(&mut self, driver: &mut D) {
        let settings = Arc::clone(&self.settings);
        let Some(view) = settings.membership().filter(|_| self.state.is_running()) else { return };
        let up: BTreeSet<_> = self.mesh.links().map(|(_, peer)| peer.replica).collect();
        // An action can end at once, as a refused connect does. The tracker then schedules the next attempt.
        let mut has_acted = true;
        while std::mem::take(&mut has_acted) {
            self.tracker.poll(view, |peer| up.contains(&peer), driver.now(), driver.random());
            while let Some(action) = self.tracker.next_action() {
                self.run_tracker_action(action, driver);
                has_acted = true;
            }
        }
        self.shared.counters.set_findings(self.tracker.findings());
    }

    fn run_tracker_action(&mut self, action: Action, driver: &mut D) {
        match action {
            Action::Announce(contact) => self.look_up_contact(contact, driver),
            Action::Reply(token, reply) => self.reply(Token(token), &reply, driver),
            Action::Ask { token, proposal, data } => {
                let mailboxes = Arc::clone(&self.shared.mailboxes);
                let report =
                    move |decision| mailboxes.send_to_control(ControlCommand::Decide(Token(token), decision));
                self.diagnostics.join_requested(JoinRequest::new(proposal, data, report));
            }
            Action::Learn(roster) => {
                // It fails only if the node is stopping.
                let _ = self.shared.reload(|settings| Ok(settings.with_learned(roster)));
            }
            Action::Report(event) => self.diagnostics.membership_changed(event, driver.now()),
        }
    }

    fn reply(&mut self, token: Token, reply: &Reply, driver: &mut D) {
        if let Some(outcome) = self.handshakes.reply(token, reply, &self.settings.endpoint, driver) {
            self.handle_outcome(outcome, driver);
        }
    }

    fn look_up_contact(&mut self, contact: Contact, driver: &mut D) {
        if let Address::Ip(address) = contact.address {
            return self.announce(contact, Ok(vec![address]), driver);
        }
        let (mailboxes, asked) = (Arc::clone(&self.shared.mailboxes), contact.clone());
        let answer =
            move |result| mailboxes.send_to_control(ControlCommand::Announce(Box::new((asked, result))));
        if let Err(error) = self.addresses.resolver()(&contact.address, Box::new(answer)) {
            self.announce(contact, Err(error), driver);
        }
    }

    /// Sends a roster to the `addresses` that `contact` has resolved to.
    pub(super) fn announce(
        &mut self,
        contact: Contact,
        addresses: io::Result<Vec<SocketAddr>>,
        driver: &mut D,
    ) {
        let settings = Arc::clone(&self.settings);
        let Some(view) = settings.membership().filter(|_| self.state.is_running()) else { return };
        let addresses = match addresses {
            Ok(addresses) => settings.dialable(contact.replica, &contact.address, addresses),
            Err(error) => {
                let result = Err(CallError::Lookup(error));
                return self.handle_introduction(Introduction::Announced { contact, result }, driver);
            }
        };
        let (request, now) = (Request::Roster(self.tracker.roster_for(&contact, view).clone()), driver.now());
        let timeout = settings.config.auth.handshake_timeout;
        let limits = (timeout, now + 2 * timeout);
        let caller = Caller::new(&settings.endpoint, (contact.replica, addresses), &request, limits, now);
        if let Some(outcome) = self.handshakes.announce(contact, caller, &settings.endpoint, driver) {
            self.handle_outcome(outcome, driver);
        }
    }
}
