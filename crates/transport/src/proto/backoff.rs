//! Exponential backoff for reconnecting.

use std::time::Duration;

/// Computes the delay before the next connection attempt, using exponential backoff with full jitter.
///
/// The caller supplies the randomness, so the delays are reproducible.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose delay is at most `min` after the first failure, and at most `max` after many.
    pub fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// Records a failure and returns the delay before the next attempt. `random` must be uniform over `u64`.
    ///
    /// The upper bound doubles with each failure, and the delay is uniform between zero and that bound.
    /// Replicas that lost their links at the same moment therefore do not all reconnect at the same moment.
    pub fn next_wait(&mut self, random: u64) -> Duration {
        let doublings = self.failures.min(31);
        self.failures = self.failures.saturating_add(1);
        let ceiling = self.min.saturating_mul(1 << doublings).min(self.max);
        fraction(ceiling, random)
    }

    /// Changes the bounds without resetting the failure count.
    pub fn set_range(&mut self, min: Duration, max: Duration) {
        (self.min, self.max) = (min, max);
    }

    /// Resets the failure count. Call this once a link has proved stable.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Returns `span * random / 2^64`, which is uniform in `0..span` if `random` is uniform.
pub(crate) fn fraction(span: Duration, random: u64) -> Duration {
    let span = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    let nanos = (u128::from(span) * u128::from(random)) >> 64;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_the_maximum_and_resets() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
        let mut longest = || backoff.next_wait(u64::MAX).as_millis();
        let waits: Vec<_> = (0..8).map(|_| longest()).collect();
        assert_eq!(waits, [49, 99, 199, 399, 799, 1599, 1999, 1999]);
        backoff.reset();
        assert_eq!(backoff.next_wait(u64::MAX).as_millis(), 49);
        assert_eq!(backoff.next_wait(0), Duration::ZERO);
    }

    #[test]
    fn never_overflows() {
        let mut backoff = Backoff::new(Duration::MAX, Duration::MAX);
        for _ in 0..100 {
            backoff.next_wait(u64::MAX);
        }
    }
}
