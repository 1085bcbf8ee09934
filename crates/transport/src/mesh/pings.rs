//! The pings of one link: when the next is due, which are unanswered, and the round trips that they measure.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use replink_handshake::Peer;

use super::{MeshSettings, PINGS_IN_FLIGHT_MAX};
use crate::live::pulse::ping_interval;

/// Round-trip times measured by a link's pings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RoundTrip {
    /// The most recent sample.
    pub last: Duration,
    /// An exponential moving average in which each new sample has a weight of 1/8.
    pub smoothed: Duration,
}

impl RoundTrip {
    /// Creates the estimate from a first sample.
    pub fn new(last: Duration) -> Self {
        Self { last, smoothed: last }
    }
}

/// The ping schedule of one link, and the results so far.
#[derive(Default)]
pub(super) struct Pings {
    next: Option<Instant>,
    /// Whether a frame is partly received. The link is then pinged at least once a second (C-2).
    arriving: bool,
    /// The counters and send times of unanswered pings, oldest first.
    in_flight: VecDeque<(u64, Instant)>,
    round_trip: Option<RoundTrip>,
    shortest: Duration,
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

    pub(super) fn round_trip(&self) -> Option<RoundTrip> {
        self.round_trip
    }

    /// Returns the shortest round trip seen, or zero. An attacker who delays pongs can inflate
    /// [`Self::round_trip`], but not this.
    pub(super) fn shortest_round_trip(&self) -> Duration {
        self.shortest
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

    pub(super) fn handle_sent(&mut self, counter: u64, now: Instant) {
        if self.in_flight.len() == PINGS_IN_FLIGHT_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back((counter, now));
    }

    /// Measures a round trip. Returns when the answered ping was sent, or `None` if `echo` matches no
    /// unanswered ping.
    pub(super) fn handle_pong(&mut self, echo: u64, now: Instant) -> Option<Instant> {
        let index = self.in_flight.iter().position(|&(counter, _)| counter == echo)?;
        let (_, sent) = self.in_flight[index];
        // A pong also settles earlier pings, whose pongs a slow peer may have dropped.
        self.in_flight.drain(..=index);
        let last = now.saturating_duration_since(sent);
        let (smoothed, shortest) = match self.round_trip {
            Some(before) => {
                ((before.smoothed.saturating_mul(7).saturating_add(last)) / 8, self.shortest.min(last))
            }
            None => (last, last),
        };
        self.shortest = shortest;
        self.round_trip = Some(RoundTrip { last, smoothed });
        Some(sent)
    }

    /// Returns the time between pings, or `None` if the link is not pinged at present.
    fn interval(&self, peer: &Peer, settings: &MeshSettings) -> Option<Duration> {
        ping_interval(peer.version, settings.heartbeat_interval, self.arriving)
    }
}
