//! The methods of [`Mesh`] that exist only because they are released. A node calls none of them.
//!
//! Their callers supply no [facts](super::facts), so the mesh assumes that no link has unread or unsent
//! frames. Each method is explained at the one that it calls.

use std::net::SocketAddr;
use std::time::Instant;

use replink_frame::{Command, GoodbyeReason, ReplicaId};
use replink_handshake::{DialError, Peer};

use super::facts::{LinkFacts, Step};
use super::{DownReason, LinkId, Mesh, MeshSettings, Verdict};
use crate::proto::live::chain::Names;

fn without_facts(now: Instant, random: u64) -> Step<'static> {
    Step::new(now, random, &|_| LinkFacts::default())
}

impl Mesh {
    /// Calls `handle_timeout_with` without facts.
    pub fn handle_timeout(&mut self, now: Instant, random: u64) {
        self.handle_timeout_with(&mut without_facts(now, random));
    }

    /// Calls `add_link` without facts or names.
    pub fn handle_established(
        &mut self,
        link: LinkId,
        peer: &Peer,
        address: SocketAddr,
        now: Instant,
        random: u64,
    ) {
        self.add_link(link, peer, Names::default(), address, &mut without_facts(now, random));
    }

    /// Calls `handle_goodbye_with` without facts.
    pub fn handle_goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        self.handle_goodbye_with(link, reason, &mut without_facts(now, random));
    }

    /// Calls `handle_fault_with` without facts.
    pub fn handle_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_fault_with(link, reason, &mut without_facts(now, random));
    }

    /// Calls `handle_closed_with` without facts.
    pub fn handle_closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_closed_with(link, reason, &mut without_facts(now, random));
    }

    /// Calls `reconfigure_with` without facts.
    pub fn reconfigure(&mut self, settings: MeshSettings, now: Instant, random: u64) {
        self.reconfigure_with(settings, &mut without_facts(now, random));
    }

    /// Calls `shutdown_with` without facts.
    pub fn shutdown(&mut self, now: Instant) {
        self.shutdown_with(&mut without_facts(now, 0));
    }

    /// Calls `hand_over_with` without facts.
    pub fn hand_over(&mut self, now: Instant) -> usize {
        self.hand_over_with(&mut without_facts(now, 0))
    }

    /// Returns whether `link` is up and its peer's role permits `command`.
    #[doc(hidden)]
    #[deprecated(note = "use `MeshSettings::permits`")]
    pub fn may_send(&self, link: LinkId, command: Command) -> bool {
        let link = self.links.get(link).filter(|link| link.is_up());
        link.is_some_and(|link| self.settings.permits(link.peer().replica, command))
    }

    /// Returns whether this replica's role permits `command`.
    #[doc(hidden)]
    #[deprecated(note = "use `MeshSettings::permits`")]
    pub fn we_may_send(&self, command: Command) -> bool {
        let role = self.settings.members.get(&self.local).copied().unwrap_or_default();
        self.settings.commands.permits(role, command)
    }
}

// The names that the inputs had in 0.1.0.
impl Mesh {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_candidate`")]
    pub fn judge(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> Verdict {
        self.handle_candidate(peer, address, began, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_dial_failure`")]
    pub fn dial_failed(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        error: Option<&DialError>,
        now: Instant,
        random: u64,
    ) {
        self.handle_dial_failure(peer, lane, error, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_established`")]
    pub fn established(&mut self, link: LinkId, peer: &Peer, address: SocketAddr, now: Instant, random: u64) {
        self.handle_established(link, peer, address, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_addresses`")]
    pub fn is_now_at(&mut self, peer: ReplicaId, places: &[SocketAddr], now: Instant, random: u64) {
        self.handle_addresses(peer, places, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_peer_reachable`")]
    pub fn peer_is_back(&mut self, peer: ReplicaId, now: Instant) {
        self.handle_peer_reachable(peer, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_activity`")]
    pub fn heard(&mut self, link: LinkId, now: Instant) {
        self.handle_activity(link, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_send_progress`")]
    pub fn sending(&mut self, link: LinkId, now: Instant) {
        self.handle_send_progress(link, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_partial_frame`")]
    pub fn arriving(&mut self, link: LinkId, arriving: bool, now: Instant) {
        self.handle_partial_frame(link, arriving, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_ping_sent`")]
    pub fn pinged(&mut self, link: LinkId, counter: u64, now: Instant) {
        self.handle_ping_sent(link, counter, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_pong`")]
    pub fn pong(&mut self, link: LinkId, echo: u64, now: Instant) {
        self.handle_pong(link, echo, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_goodbye`")]
    pub fn goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        self.handle_goodbye(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_fault`")]
    pub fn at_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_fault(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_closed`")]
    pub fn closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_closed(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_imported`")]
    pub fn taken_over(&mut self, link: LinkId, now: Instant, random: u64) {
        self.handle_imported(link, now, random);
    }
}
