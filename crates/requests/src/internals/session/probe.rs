//! [`Probe`]: asks the peer for a status, to learn what it has received and how long a round trip takes
//! (M-11, M-16).

use std::time::{Duration, Instant};

/// The number of round trips that a session measures when it starts. One alone may be inflated by a busy
/// machine.
const FIRST_SAMPLES: u32 = 3;

#[derive(Debug)]
pub(crate) struct Probe {
    /// The value in this end's statuses.
    ping: u32,
    state: State,
    /// The shortest round trip on the current link.
    round_trip: Option<Duration>,
    samples: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Answered,
    /// The next status must have a new ping.
    Due,
    SentAt(Instant),
}

impl Probe {
    pub(crate) fn new() -> Self {
        Self { ping: 0, state: State::Due, round_trip: None, samples: 0 }
    }

    /// Asks for a status that covers every frame that was sent so far.
    pub(crate) fn request(&mut self) {
        self.state = State::Due;
    }

    /// Forgets the round trip, because a new link may take another path.
    pub(crate) fn restart(&mut self) {
        *self = Self { ping: self.ping, ..Self::new() };
    }

    /// Returns whether the first round trips of the current link are still being measured.
    #[inline]
    pub(crate) fn is_measuring(&self) -> bool {
        self.samples < FIRST_SAMPLES
    }

    pub(crate) fn is_due(&self) -> bool {
        self.state == State::Due
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.state == State::Answered
    }

    /// Returns the ping for a status that is sent now.
    pub(crate) fn ping(&mut self, now: Instant) -> u32 {
        if self.is_due() {
            (self.ping, self.state) = (self.ping.wrapping_add(1), State::SentAt(now));
        }
        self.ping
    }

    /// Handles a pong from the peer. Returns whether it answers the latest ping for the first time.
    pub(crate) fn handle_pong(&mut self, pong: u32, now: Instant) -> bool {
        let State::SentAt(sent) = self.state else { return false };
        if pong == self.ping {
            self.add_sample(now.saturating_duration_since(sent));
            self.samples = self.samples.saturating_add(1);
            self.state = if self.is_measuring() { State::Due } else { State::Answered };
        }
        pong == self.ping
    }

    pub(crate) fn add_sample(&mut self, sample: Duration) {
        self.round_trip = Some(self.round_trip.map_or(sample, |shortest| shortest.min(sample)));
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }
}
