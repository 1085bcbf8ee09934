//! [`PollBudget`]: ends a poll whose frames have kept the embedder busy for long.

use std::time::Duration;

/// How long the embedder may work on the frames of one poll. Handshakes, timers and commands wait meanwhile, and a handshake
/// needs several polls. A limit on receives is not enough, because one holds hundreds of small frames.
const POLL_TIME_MAX: Duration = Duration::from_millis(20);

/// The most frames between two readings of the clock.
const STRIDE_MAX: u8 = 16;

/// Reads the clock before the second frame of a poll, and then at growing intervals. So a poll with one frame never reads
/// it, a fast stream rarely does, and a slow embedder is noticed at once.
pub(super) struct PollBudget {
    /// The frames that may be delivered before the next reading.
    unchecked: u8,
    stride: u8,
}

impl PollBudget {
    pub(super) const fn new() -> Self {
        Self { unchecked: 1, stride: 1 }
    }

    /// Returns whether another frame may be delivered, and counts it if so. `elapsed` returns the time since the poll's wait.
    #[inline]
    pub(super) fn take_frame(&mut self, elapsed: impl FnOnce() -> Duration) -> bool {
        if self.unchecked == 0 && !self.renew(elapsed) {
            return false;
        }
        self.unchecked -= 1;
        true
    }

    #[cold]
    fn renew(&mut self, elapsed: impl FnOnce() -> Duration) -> bool {
        let has_time = elapsed() < POLL_TIME_MAX;
        if has_time {
            self.stride = STRIDE_MAX.min(self.stride * 4);
            self.unchecked = self.stride;
        }
        has_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poll_delivers_at_least_one_frame_and_ends_soon_after_its_time() {
        let frames = [10_000, 10, 1].map(|millis_per_frame| {
            let mut budget = PollBudget::new();
            (0..1000)
                .take_while(|frame| budget.take_frame(|| Duration::from_millis(frame * millis_per_frame)))
                .count()
        });
        assert_eq!(frames, [1, 5, 21]);
    }
}
