//! [`Throttle`]: the rate limit of a log message that a peer can cause.

use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

/// Lets one occurrence of a problem be logged every ten seconds.
#[derive(Debug, Default)]
pub struct Throttle {
    quiet_until: Option<Instant>,
    suppressed: u64,
}

impl Throttle {
    /// Counts an occurrence. If it should be logged, returns how many were not since the last one that was.
    pub fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.quiet_until.is_some_and(|until| now < until) {
            self.suppressed += 1;
            return None;
        }
        self.quiet_until = Some(now + INTERVAL);
        Some(std::mem::take(&mut self.suppressed))
    }
}
