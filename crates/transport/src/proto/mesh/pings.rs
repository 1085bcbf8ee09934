//! When the next ping of a link is due.

use std::mem;
use std::time::{Duration, Instant};

use replink_handshake::Peer;

use super::MeshSettings;
use crate::proto::live::pulse::ping_interval;

/// The ping schedule of one link.
#[derive(Default)]
pub(super) struct Pings {
    next: Option<Instant>,
    /// Whether a frame is partly received. The link is then pinged at least once a second (C-2).
    arriving: bool,
}

impl Pings {
    pub(super) fn new(peer: &Peer, settings: &MeshSettings, now: Instant) -> Self {
        let mut pings = Self::default();
        pings.reschedule(peer, settings, now);
        pings
    }

    /// Returns when the next ping is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.next
    }

    /// Returns whether a ping is due, and if so schedules the next one a full interval from `now`.
    pub(super) fn poll_due(&mut self, peer: &Peer, settings: &MeshSettings, now: Instant) -> bool {
        let interval = self.interval(peer, settings);
        // Ping slightly early to align the timers of many links, so that they wake shard 0 once instead of
        // once each.
        let soon = now + interval.unwrap_or_default() / 16;
        let due = self.next.is_some_and(|next| next <= soon);
        if due {
            self.next = interval.map(|interval| now + interval);
        }
        due
    }

    /// Records whether a frame is partly received.
    pub(super) fn set_arriving(
        &mut self,
        arriving: bool,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
    ) {
        if mem::replace(&mut self.arriving, arriving) != arriving {
            self.reschedule(peer, settings, now);
        }
    }

    /// Makes the next ping due within one current interval, or cancels it if there is no interval.
    pub(super) fn reschedule(&mut self, peer: &Peer, settings: &MeshSettings, now: Instant) {
        let latest = self.interval(peer, settings).map(|interval| now + interval);
        self.next = latest.map(|latest| self.next.map_or(latest, |next| next.min(latest)));
    }

    /// Returns the time between pings, or `None` if the link is not pinged at present.
    fn interval(&self, peer: &Peer, settings: &MeshSettings) -> Option<Duration> {
        ping_interval(peer.version, settings.heartbeat_interval, self.arriving)
    }
}
