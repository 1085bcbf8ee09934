//! [`SendSlices`]: makes a task that keeps calling `Handle::queue_async` give up its thread.
//!
//! If another thread keeps the send queue empty, such a task never has to wait. So each thread may send for
//! one *slice* of time, and its next call yields. Each node stores a slice for each thread. A thread-local
//! slice would not do, because a simulation gives each node a virtual clock.

use std::future::poll_fn;
use std::mem::{self, DropGuard};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::task::Poll;

/// It is short because compio and tokio may check their sockets and timers only after some 60 yields.
const SLICE_NANOS: u64 = 1_000_000;

/// The most calls between two readings of the clock.
const STRIDE_MAX: u32 = 16;

/// The yields that a thread leaves out after one was dropped.
///
/// Suppose that a loop has `queue_async` in a `select`. If the call yields while another branch is ready, the
/// `select` drops the call, and its frame is not queued. In a loop with a steady rhythm, the next slice would
/// end at the same sender's call again, so that sender would never queue a frame.
const SKIPPED_YIELDS: u32 = 16;

/// Further threads share the slices of earlier ones. Their yields are then less regular.
const THREADS_MAX: usize = 64;

static NEXT_THREAD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static THREAD_INDEX: usize = NEXT_THREAD.fetch_add(1, Relaxed) % THREADS_MAX;
}

/// The present slice of each thread.
pub(in crate::node) struct SendSlices(Box<[Slice]>);

/// Each has a cache line of its own, because every call writes it.
#[derive(Default)]
#[repr(align(64))]
struct Slice {
    calls: AtomicU32,
    /// The time of the first call.
    began: AtomicU64,
    yields_to_skip: AtomicU32,
}

impl SendSlices {
    pub(in crate::node) fn new() -> Self {
        Self((0..THREADS_MAX).map(|_| Slice::default()).collect())
    }

    /// Counts a call, and returns whether it must yield. It reads `clock`, in nanoseconds, at growing
    /// intervals. So a fast stream rarely pays for that, and a slow one is noticed at once.
    #[inline]
    pub(in crate::node) fn is_over(&self, clock: impl FnOnce() -> u64) -> bool {
        let slice = self.of_this_thread();
        let calls = slice.calls.load(Relaxed);
        slice.calls.store(calls.wrapping_add(1), Relaxed);
        if calls == 0 {
            slice.began.store(clock(), Relaxed);
            return false;
        }
        let reads_clock = calls.is_power_of_two() || calls.is_multiple_of(STRIDE_MAX);
        reads_clock && clock().saturating_sub(slice.began.load(Relaxed)) >= SLICE_NANOS
    }

    /// Ends the slice, and lets the thread's other tasks run once.
    pub(in crate::node) async fn yield_now(&self) {
        let slice = self.of_this_thread();
        slice.calls.store(0, Relaxed);
        if slice.yields_to_skip.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            return;
        }
        // This notices a yield that is dropped before its second poll.
        let open = DropGuard::new(slice, |slice| slice.yields_to_skip.store(SKIPPED_YIELDS, Relaxed));
        let mut has_yielded = false;
        poll_fn(|context| {
            if mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        DropGuard::dismiss(open);
        // Other tasks may have used up the new slice, and this one may have moved to another thread.
        self.of_this_thread().calls.store(0, Relaxed);
    }

    #[inline]
    fn of_this_thread(&self) -> &Slice {
        &self.0[THREAD_INDEX.with(|&index| index)]
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::thread;

    use super::*;

    #[test]
    fn a_slice_has_at_least_one_call_and_ends_soon_after_its_time() {
        let calls = [10_000, 200, 1].map(|micros_per_call| {
            let slices = SendSlices::new();
            (0..10_000).take_while(|call| !slices.is_over(|| call * micros_per_call * 1_000)).count()
        });
        assert_eq!(calls, [1, 8, 1_008]);
    }

    #[test]
    fn a_select_that_drops_each_yield_starves_no_sender() {
        let slices = SendSlices::new();
        let call = |now| {
            !slices.is_over(|| now)
                || pin!(slices.yield_now()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let mut queued = 0;
        for now in (0..100).map(|round| round * 2 * SLICE_NANOS) {
            queued += u32::from(call(now));
            call(now); // Another sender of the same loop.
        }
        assert!((90..100).contains(&queued), "{queued}");
    }

    #[test]
    fn the_yield_of_one_thread_does_not_extend_the_slice_of_another() {
        let slices = SendSlices::new();
        assert!(!slices.is_over(|| 0));
        thread::scope(|scope| {
            scope.spawn(|| pin!(slices.yield_now()).poll(&mut Context::from_waker(Waker::noop())));
        });
        assert!(slices.is_over(|| SLICE_NANOS));
    }
}
