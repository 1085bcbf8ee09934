//! The round trips that a link's pings measure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::limits::PINGS_IN_FLIGHT_MAX;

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

    /// Returns the estimate that follows from the one `before` and a new sample.
    pub(crate) fn after(before: Option<Self>, last: Duration) -> Self {
        let smoothed =
            before.map_or(last, |before| before.smoothed.saturating_mul(7).saturating_add(last) / 8);
        Self { last, smoothed }
    }
}

/// The unanswered pings of one link, and the results so far.
#[derive(Default, Debug)]
pub(crate) struct RoundTrips {
    /// The counters and send times of unanswered pings, oldest first.
    in_flight: VecDeque<(u64, Instant)>,
    round_trip: Option<RoundTrip>,
    shortest: Duration,
}

impl RoundTrips {
    pub(crate) fn estimate(&self) -> Option<RoundTrip> {
        self.round_trip
    }

    /// Returns the shortest round trip seen, or zero. An attacker who delays pongs can inflate
    /// [`Self::estimate`], but not this.
    pub(crate) fn shortest(&self) -> Duration {
        self.shortest
    }

    pub(crate) fn handle_sent(&mut self, counter: u64, now: Instant) {
        if self.in_flight.len() == PINGS_IN_FLIGHT_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back((counter, now));
    }

    /// Measures a round trip. Returns when the answered ping was sent, or `None` if `echo` matches no
    /// unanswered ping.
    pub(crate) fn handle_pong(&mut self, echo: u64, now: Instant) -> Option<Instant> {
        let index = self.in_flight.iter().position(|&(counter, _)| counter == echo)?;
        let (_, sent) = self.in_flight[index];
        // A pong also settles earlier pings, whose pongs a slow peer may have dropped.
        self.in_flight.drain(..=index);
        let last = now.saturating_duration_since(sent);
        self.shortest = if self.round_trip.is_some() { self.shortest.min(last) } else { last };
        self.round_trip = Some(RoundTrip::after(self.round_trip, last));
        Some(sent)
    }
}
