//! [`Heartbeat`], the timing of a link's pings.

use std::time::Duration;

use crate::DURATION_MAX;

/// How often a link pings its peer, and how long that peer may stay silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    interval: Duration,
    timeout: Duration,
}

impl Heartbeat {
    /// Creates a heartbeat that pings every `interval`, and ends a link whose peer is silent for `timeout`.
    ///
    /// If `timeout` is not longer than `interval`, five intervals are used instead. A zero `interval`
    /// disables both the pings and the check for silence.
    pub fn new(interval: Duration, timeout: Duration) -> Self {
        // Otherwise a link could time out before its first ping.
        let timeout = if timeout <= interval { interval.saturating_mul(5) } else { timeout };
        Self { interval: interval.min(DURATION_MAX), timeout: timeout.min(DURATION_MAX) }
    }

    pub(crate) fn interval(self) -> Duration {
        self.interval
    }

    pub(crate) fn timeout(self) -> Duration {
        self.timeout
    }
}

impl Default for Heartbeat {
    /// Returns the defaults of an empty `[cluster.link]` table.
    fn default() -> Self {
        Self::new(Duration::from_secs(1), Duration::from_secs(5))
    }
}
