//! Measurement windows, and the phase state that a window's threads share.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::Placement;

/// The duration and thread placement of one measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// The uncounted time at the start, during which buffers grow and caches fill.
    pub warm_up: Duration,
    /// The time during which results are counted.
    pub length: Duration,
    /// The cores on which the two ends run.
    pub placement: Placement,
}

impl Window {
    /// Creates a window of `length`, preceded by a warm-up one fifth as long.
    pub fn new(length: Duration, placement: Placement) -> Self {
        Self { warm_up: length / 5, length, placement }
    }

    /// Returns the total duration, including the warm-up.
    pub fn whole(&self) -> Duration {
        self.warm_up + self.length
    }
}

/// The phases of a window, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    WarmUp,
    Counting,
    Over,
}

/// The longest extra wait for threads that have not started, or have not counted anything yet.
const EXTENSION_MAX: Duration = Duration::from_secs(5);

/// The shared state of a running window. Threads read it to learn when to count and when to stop.
#[derive(Default, Debug)]
pub(crate) struct Run {
    phase: AtomicU8,
    /// The number of counters that have not reported progress yet.
    waiting: AtomicUsize,
    /// The number of threads that have started.
    running: AtomicUsize,
    /// The number of counters that count frames, rather than only CPU time.
    counting: AtomicUsize,
}

impl Run {
    /// Returns whether the window has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.phase() == Phase::Over
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::WarmUp,
            1 => Phase::Counting,
            _ => Phase::Over,
        }
    }

    /// Records that another thread has started.
    pub(crate) fn thread_started(&self) {
        self.running.fetch_add(1, Ordering::Relaxed);
    }

    /// Registers a new counter. `counts_frames` is `false` if it measures only CPU time.
    pub(crate) fn register_counter(&self, counts_frames: bool) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.counting.fetch_add(usize::from(counts_frames), Ordering::Relaxed);
    }

    /// Waits until `count` threads have started and one of them has a frame counter. On a busy machine, a
    /// short window could otherwise end before that.
    pub(crate) fn await_threads(&self, count: usize) {
        let began = Instant::now();
        while self.running.load(Ordering::Relaxed) < count || self.counting.load(Ordering::Relaxed) == 0 {
            if began.elapsed() > EXTENSION_MAX {
                break;
            }
            thread::sleep(Duration::from_micros(100));
        }
    }

    /// Records that a counter has counted something, or has been dropped.
    pub(crate) fn report_progress(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }

    /// Steps through the phases, sleeping in each. Extends the window until every counter has reported
    /// progress, by at most [`EXTENSION_MAX`].
    pub(crate) fn run_phases(&self, window: Window) {
        thread::sleep(window.warm_up);
        self.phase.store(1, Ordering::Relaxed);
        thread::sleep(window.length);
        let extended = Instant::now();
        while self.waiting.load(Ordering::Relaxed) > 0 && extended.elapsed() < EXTENSION_MAX {
            thread::sleep(Duration::from_millis(1));
        }
        self.end();
    }

    pub(crate) fn end(&self) {
        self.phase.store(2, Ordering::Relaxed);
    }
}
