//! [`Window`]: a flow-control window that follows bandwidth × delay (M-14).

use std::time::{Duration, Instant};

/// The window's target, as a multiple of the bytes that are consumed in one round trip. A sender that is
/// limited by the window fills most of it in each round trip, so any factor well above 1 makes such a window
/// grow.
const GAIN: u128 = 2;

/// How far a sender may run ahead of the consumer, in bytes.
#[derive(Debug)]
pub(crate) struct Window {
    size: u64,
    /// The bytes consumed since `sampled_at`.
    consumed: u64,
    /// The fewest bytes that have waited for the consumer since then. A burst makes even a fast consumer lag
    /// briefly.
    least_backlog: u64,
    sampled_at: Option<Instant>,
}

impl Window {
    pub(crate) fn new(size: u64) -> Self {
        Self { size, consumed: 0, least_backlog: u64::MAX, sampled_at: None }
    }

    #[inline]
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Counts bytes that the consumer has taken. `backlog` is the bytes that still wait for it.
    #[inline]
    pub(crate) fn consume(&mut self, bytes: u64, backlog: u64) {
        self.consumed = self.consumed.saturating_add(bytes);
        self.least_backlog = self.least_backlog.min(backlog);
    }

    pub(crate) fn grow_to(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// Moves the size towards its target, within `min..=max`, at most once per round trip and per
    /// `period_min`.
    ///
    /// `round_trip` must be the shortest one seen. A window that is too large lengthens the others, and would
    /// keep growing.
    pub(crate) fn tune(
        &mut self,
        (min, max): (u64, u64),
        round_trip: Duration,
        period_min: Duration,
        now: Instant,
    ) {
        let elapsed = now.saturating_duration_since(*self.sampled_at.get_or_insert(now));
        if elapsed.is_zero() || elapsed < round_trip.max(period_min) {
            return;
        }
        let consumed = std::mem::take(&mut self.consumed);
        let backlog = std::mem::replace(&mut self.least_backlog, u64::MAX);
        let target = GAIN * u128::from(consumed) * round_trip.as_nanos() / elapsed.as_nanos();
        let target = u64::try_from(target).unwrap_or(u64::MAX);
        self.sampled_at = Some(now);
        if target > self.size && backlog <= self.size / 2 {
            self.size = target.min(self.size.saturating_mul(2)).min(max).max(self.size);
        } else if target < self.size / 4 {
            // Shrinking by less than was consumed takes back no credit that the sender already has.
            self.size = self.size.saturating_sub(consumed / 4).max(min);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(50);
    const BOUNDS: (u64, u64) = (1000, 1_000_000);

    /// Runs 100 round trips on a path that carries `path` bytes in each.
    fn settle(window: &mut Window, path: u64, backlog: u64) -> u64 {
        let start = window.sampled_at.unwrap_or_else(Instant::now);
        for round in 0..100 {
            window.consume(window.size.min(path), backlog);
            window.tune(BOUNDS, ROUND_TRIP, Duration::ZERO, start + ROUND_TRIP * round);
        }
        window.size
    }

    #[test]
    fn window_follows_the_path_within_its_bounds() {
        let mut window = Window::new(1000);
        assert_eq!(settle(&mut window, 100, 0), 1000);
        assert_eq!(settle(&mut window, 100_000, 0), 200_000);
        assert_eq!(settle(&mut window, u64::MAX, 0), 1_000_000);
        assert!(settle(&mut window, 50_000, 0) <= 400_004);
    }

    #[test]
    fn window_does_not_grow_while_the_consumer_is_behind() {
        assert_eq!(settle(&mut Window::new(1000), u64::MAX, 501), 1000);
    }
}
