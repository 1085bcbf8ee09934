//! [`PollBudget`]: divides a shard's time between the embedder's frames and the shard's own work.
//!
//! A poll delivers frames for one *slice*. An embedder that polls again at once loses nothing by that. One that polls once in each
//! tick would use only a slice of that tick, and fall behind. So the time for which it left frames waiting earns its next poll more
//! slices, and the shard does its own work between them.

use std::time::{Duration, Instant};

/// How long the embedder may work on frames while handshakes, timers and commands wait. A limit on receives is not enough, because
/// one holds hundreds of small frames.
const SLICE: Duration = Duration::from_millis(20);

/// A poll may last this many times as long as the embedder stayed away, so that about nine tenths of its time can go to frames.
const CATCH_UP_FACTOR: u32 = 10;

/// The longest that any poll delivers frames. An overloaded embedder must still get to its own timers.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// The most frames between two readings of the clock.
const STRIDE_MAX: u8 = 16;

/// Reads the clock before the second frame of a slice, and then at growing intervals. So a poll with one frame never reads
/// it, a fast stream rarely does, and a slow embedder is noticed at once.
pub(super) struct PollBudget {
    /// The frames that may be delivered before the next reading.
    unchecked: u8,
    stride: u8,
    state: PollState,
    /// Since when the embedder is behind, or the shard has not read ahead if that is later. `None` while the embedder keeps up.
    unattended_since: Option<Instant>,
}

/// How far the embedder has got with the events of the last poll.
#[derive(Clone, Copy)]
enum PollState {
    /// The poll has one slice, and may have more events.
    Open,
    /// The poll may start further slices that end by `until`.
    CatchingUp { until: Instant },
    /// The poll ended `at` that time, although a frame was ready.
    OutOfTime { at: Instant },
    /// The embedder has taken every event.
    Finished,
}

impl PollBudget {
    pub(super) const fn new() -> Self {
        Self { unchecked: 1, stride: 1, state: PollState::Finished, unattended_since: None }
    }

    /// Starts the poll that follows the one at `polled_at`. It calls `clock` only if that one ran out of time.
    #[inline]
    pub(super) fn begin_poll(&mut self, polled_at: Instant, clock: impl FnOnce() -> Instant) {
        self.begin_slice();
        self.unattended_since = match self.state {
            PollState::Finished => None,
            _ => self.unattended_since.or(Some(polled_at)),
        };
        self.state = match self.state {
            PollState::OutOfTime { at } => PollState::CatchingUp { until: catch_up_deadline(at, clock()) },
            _ => PollState::Open,
        };
    }

    #[inline]
    fn begin_slice(&mut self) {
        self.unchecked = 1;
        self.stride = 1;
    }

    /// Returns whether another frame fits into the slice, and counts it if so. `elapsed` returns the time since the last wait.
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
        let has_time = elapsed() < SLICE;
        if has_time {
            self.stride = STRIDE_MAX.min(self.stride * 4);
            self.unchecked = self.stride;
        }
        has_time
    }

    /// Ends a slice that has refused a frame. Returns whether the poll goes on with another.
    pub(super) fn next_slice(&mut self, now: Instant) -> bool {
        let goes_on = self.try_another_slice(now);
        if !goes_on {
            self.state = PollState::OutOfTime { at: now };
        }
        goes_on
    }

    /// Records that the shard has found no further event. Returns whether the poll goes on with another slice.
    ///
    /// A poll that catches up ends only after a slice without frames, because the driver may need a wait to find more input.
    #[inline]
    pub(super) fn handle_no_event(&mut self, clock: impl FnOnce() -> Instant) -> bool {
        let goes_on = match self.state {
            PollState::OutOfTime { .. } => return false,
            PollState::CatchingUp { .. } => self.has_slice_delivered() && self.try_another_slice(clock()),
            PollState::Open | PollState::Finished => false,
        };
        if !goes_on {
            self.state = PollState::Finished;
        }
        goes_on
    }

    fn has_slice_delivered(&self) -> bool {
        self.unchecked < self.stride
    }

    #[cold]
    fn try_another_slice(&mut self, now: Instant) -> bool {
        let has_time = matches!(self.state, PollState::CatchingUp { until } if now + SLICE <= until);
        if has_time {
            self.begin_slice();
        }
        has_time
    }

    /// Returns true once in each slice of time while the embedder is behind. Its calls then do not reach every link, so the shard must
    /// read ahead.
    #[inline]
    pub(super) fn take_read_ahead(&mut self, now: Instant) -> bool {
        let is_due = self.unattended_since.is_some_and(|since| since + SLICE <= now);
        if is_due {
            self.unattended_since = Some(now);
        }
        is_due
    }
}

/// Returns when a poll that begins `now` must end, if frames have waited for it since `left_at`.
#[cold]
fn catch_up_deadline(left_at: Instant, now: Instant) -> Instant {
    let away = now.saturating_duration_since(left_at);
    now + (SLICE + away * CATCH_UP_FACTOR).min(CATCH_UP_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_delivers_at_least_one_frame_and_ends_soon_after_its_time() {
        let frames = [10_000, 10, 1].map(|millis_per_frame| {
            let mut budget = PollBudget::new();
            (0..1000)
                .take_while(|frame| budget.take_frame(|| Duration::from_millis(frame * millis_per_frame)))
                .count()
        });
        assert_eq!(frames, [1, 5, 21]);
    }

    #[test]
    fn only_time_away_from_waiting_frames_earns_more_slices() {
        let slices = |has_frames_left: bool, away_millis| {
            let left_at = Instant::now();
            let back_at = left_at + Duration::from_millis(away_millis);
            let mut budget = PollBudget::new();
            budget.begin_poll(left_at, || left_at);
            if has_frames_left {
                assert!(!budget.next_slice(left_at));
            }
            assert!(!budget.handle_no_event(|| left_at));
            budget.begin_poll(left_at, || back_at);
            1 + (1..1000).take_while(|&slice| budget.next_slice(back_at + SLICE * slice)).count()
        };
        assert_eq!([0, 1, 2, 80, 60_000].map(|away| slices(true, away)), [1, 1, 2, 41, 50]);
        assert_eq!(slices(false, 80), 1);
    }
}
