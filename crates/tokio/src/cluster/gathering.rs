//! [`Gathering`]: lets the ready senders on a multi-thread runtime share a write.
//!
//! A worker runs a woken task right after the one that has woken it. Each sender would thus get a write of
//! its own. A current-thread runtime puts the cluster's task behind the others in any case.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::yielding::yield_to_runtime;

/// How soon after a flush the task must be woken again to let the other senders run first. A write takes a
/// few microseconds, so at a lower rate the delay would save little.
const GATHER_WITHIN: Duration = Duration::from_micros(50);

/// The longest that the other senders may take. If they take longer, the worker has tasks that compute.
const GATHER_MAX: Duration = Duration::from_millis(1);

/// For how many times the length of such a delay the task then writes at once.
const GATHER_PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct Gathering {
    /// When the task last flushed, unless it has been woken since.
    written_at: Option<Instant>,
    /// When the task yielded, unless it has flushed since.
    began_at: Option<Instant>,
    paused_until: Option<Instant>,
}

impl Gathering {
    /// Yields once if the task is woken right after a flush, so that the ready tasks add their items to the
    /// next.
    #[inline]
    pub(super) fn poll(&mut self, clock: impl FnOnce() -> Instant, context: &mut Context<'_>) -> Poll<()> {
        if self.begins(clock) { yield_to_runtime(context) } else { Poll::Ready(()) }
    }

    #[inline]
    fn begins(&mut self, clock: impl FnOnce() -> Instant) -> bool {
        let Some(written_at) = self.written_at.take() else { return false };
        let now = clock();
        let begins = now < written_at + GATHER_WITHIN && self.paused_until.is_none_or(|until| until <= now);
        self.began_at = begins.then_some(now);
        begins
    }

    /// Records that the task has found nothing to flush, so that its idle time counts as no delay.
    pub(super) fn handle_no_write(&mut self) {
        self.began_at = None;
    }

    /// Records that the task has run a flush, which began at `began_at` and has ended `now`.
    pub(super) fn handle_write(&mut self, began_at: Instant, now: Instant) {
        self.written_at = Some(now);
        if let Some(delay) = self.began_at.take().map(|at| began_at - at).filter(|&delay| delay > GATHER_MAX)
        {
            self.paused_until = Some(now + delay * GATHER_PAUSE_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_delay_pauses_the_gathering() {
        let start = Instant::now();
        let mut gathering = Gathering::default();
        let mut begins_after_write_at = |micros| {
            let now = start + Duration::from_micros(micros);
            gathering.handle_write(now, now);
            gathering.begins(|| now)
        };
        assert!(begins_after_write_at(0));
        assert!(begins_after_write_at(1000));
        assert!(!begins_after_write_at(11_000));
        assert!(!begins_after_write_at(210_000));
        assert!(begins_after_write_at(211_000));
    }
}
