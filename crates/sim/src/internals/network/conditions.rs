//! The current network conditions: delays, partitions and error rates.

use std::collections::{BTreeMap, BTreeSet};

use super::durations::MILLISECOND;
use super::names::NameServer;
use crate::Random;
use crate::internals::ids::HostId;

/// The value of [`Conditions::lateness`] when no fault is active.
pub const NORMAL_LATENESS: (usize, usize) = (8, 3_000_000);

/// The current network conditions. Faults change these fields.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the conditions are independent of each other")]
pub struct Conditions {
    /// The minimum and maximum one-way delay, in nanoseconds.
    pub delay: (u64, u64),
    /// Directions that have their own delay range.
    pub(crate) delay_overrides: BTreeMap<(HostId, HostId), (u64, u64)>,
    /// Directions in which nothing gets through.
    pub blocked: BTreeSet<(HostId, HostId)>,
    /// One in this many connection attempts fails immediately; 0 for none.
    pub connect_errors: usize,
    /// One in this many connection attempts is never answered; 0 for none.
    pub connect_drops: usize,
    /// `(n, max)`: one in `n` operations (0 for none) is late by up to `max` nanoseconds.
    pub lateness: (usize, usize),
    /// Whether a driver may keep a completion back until its next call.
    pub drivers_pause: bool,
    /// Whether every driver reads a link when its shard asks for more input, as the system's drivers do.
    /// Otherwise that may take a wait.
    pub receives_on_demand: bool,
    /// If not, the end of one direction also ends the other, as it does behind some proxies.
    pub passes_half_close: bool,
    /// Whether bytes that have arrived can still be read after a reset or a shutdown, as on Linux.
    pub keeps_arrived_bytes: bool,
    /// One in this many connection registrations fails; 0 for none.
    pub register_errors: usize,
    pub names: NameServer,
}

impl Conditions {
    /// Returns fault-free conditions with a random delay range.
    pub(crate) fn healthy(random: &mut Random) -> Self {
        let least = random.pick(&[MILLISECOND / 20, MILLISECOND / 2, 2 * MILLISECOND]);
        let most = least * random.pick(&[1, 2, 10]);
        Self {
            delay: (least, most),
            delay_overrides: BTreeMap::new(),
            blocked: BTreeSet::new(),
            connect_errors: 0,
            connect_drops: 0,
            lateness: NORMAL_LATENESS,
            drivers_pause: true,
            receives_on_demand: false,
            passes_half_close: true,
            keeps_arrived_bytes: false,
            register_errors: 0,
            names: NameServer::Answers,
        }
    }

    /// Whether bytes get from `from` to `to`.
    pub(crate) fn passes(&self, from: HostId, to: HostId) -> bool {
        !self.blocked.contains(&(from, to))
    }

    /// Returns the delay range of a packet. `hosts` looks up its source and destination, if they matter.
    pub(super) fn delay_between(&self, hosts: impl FnOnce() -> Option<(HostId, HostId)>) -> (u64, u64) {
        if self.delay_overrides.is_empty() {
            return self.delay;
        }
        hosts().and_then(|hosts| self.delay_overrides.get(&hosts).copied()).unwrap_or(self.delay)
    }
}

/// Draws a delay in `least..=most`.
pub(super) fn draw_delay((least, most): (u64, u64), random: &mut Random) -> u64 {
    let spread = (u128::from(random.number()) * u128::from(most - least + 1)) >> 64;
    least + u64::try_from(spread).unwrap_or(0)
}
