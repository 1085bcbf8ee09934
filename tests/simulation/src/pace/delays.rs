//! [`Delays`]: what makes the pace of a server irregular.

use replink_sim::Random;

/// Decides by how much each poll of a server is late. Times are in nanoseconds.
pub(super) struct Delays {
    random: Random,
    /// Each poll is late by a random time up to this.
    jitter: u64,
    stalls: Stalls,
    polls_since_stall: usize,
}

/// A series of stalls between two polls, as when a disk syncs slowly.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Stalls {
    pub(super) remaining: usize,
    pub(super) length: u64,
    /// A stall follows this many polls that have delivered frames.
    pub(super) period: usize,
}

impl Delays {
    pub(super) fn new(seed: u64, jitter: u64) -> Self {
        Self { random: Random::new(seed), jitter, stalls: Stalls::default(), polls_since_stall: 0 }
    }

    pub(super) fn set_stalls(&mut self, stalls: Stalls) {
        self.stalls = stalls;
        self.polls_since_stall = 0;
    }

    /// Returns the delay after a poll that has delivered `frames`.
    pub(super) fn next(&mut self, frames: u64) -> u64 {
        self.polls_since_stall += usize::from(frames > 0);
        if self.stalls.remaining > 0 && self.polls_since_stall >= self.stalls.period {
            self.stalls.remaining -= 1;
            self.polls_since_stall = 0;
            return self.stalls.length;
        }
        self.random.number() % (self.jitter + 1)
    }
}
