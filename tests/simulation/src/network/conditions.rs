//! The current network conditions: delays, partitions and error rates.

use std::collections::BTreeSet;

use super::{HostId, MILLISECOND, NameServer};
use replink_tests::random::Random;

/// The value of [`Conditions::lateness`] when no fault is active.
pub(crate) const NORMAL_LATENESS: (usize, usize) = (8, 3_000_000);

/// The current network conditions. Faults change these fields.
#[derive(Debug)]
pub(crate) struct Conditions {
    /// The minimum and maximum one-way delay, in nanoseconds.
    pub(crate) delay: (u64, u64),
    /// Directions in which nothing gets through.
    pub(crate) blocked: BTreeSet<(HostId, HostId)>,
    /// One in this many connection attempts fails immediately; 0 for none.
    pub(crate) connect_errors: usize,
    /// One in this many connection attempts is never answered; 0 for none.
    pub(crate) connect_drops: usize,
    /// `(n, max)`: one in `n` operations (0 for none) is late by up to `max` nanoseconds.
    pub(crate) lateness: (usize, usize),
    /// One in this many connection registrations fails; 0 for none.
    pub(crate) register_errors: usize,
    pub(crate) names: NameServer,
}

impl Conditions {
    /// Returns fault-free conditions with a random delay range.
    pub(crate) fn healthy(random: &mut Random) -> Self {
        let least = random.pick(&[MILLISECOND / 20, MILLISECOND / 2, 2 * MILLISECOND]);
        let most = least * random.pick(&[1, 2, 10]);
        Self {
            delay: (least, most),
            blocked: BTreeSet::new(),
            connect_errors: 0,
            connect_drops: 0,
            lateness: NORMAL_LATENESS,
            register_errors: 0,
            names: NameServer::Answers,
        }
    }

    /// Whether bytes get from `from` to `to`.
    pub(crate) fn passes(&self, from: HostId, to: HostId) -> bool {
        !self.blocked.contains(&(from, to))
    }

    /// Draws the delay of the next packet.
    pub(crate) fn draw_delay(&self, random: &mut Random) -> u64 {
        let (least, most) = self.delay;
        let spread = (u128::from(random.number()) * u128::from(most - least + 1)) >> 64;
        least + u64::try_from(spread).unwrap_or(0)
    }
}
