//! The names that the inputs of [`Mesh`] had in 0.1.0.

use std::net::SocketAddr;
use std::time::Instant;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_handshake::{DialError, Peer};

use super::{DownReason, LinkId, Mesh, Verdict};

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
