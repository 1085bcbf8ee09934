//! The counters that contenders update and the window reads.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// A process runs one window, so it has one meter.
pub(crate) static METER: Meter = Meter {
    progress: Progress(AtomicU64::new(0)),
    recording: AtomicBool::new(false),
    resumed: Mutex::new(None),
    requests: AtomicU64::new(0),
    refused: AtomicU64::new(0),
    latencies: Mutex::new(Vec::new()),
};

/// With several commits or requests in flight, one in this many is timed, which keeps the cost of timing low.
/// It is prime so that the samples do not follow a batch size.
const SAMPLE_INTERVAL: u64 = 7;

/// Returns whether to time the commit or request with the number `sequence`.
#[inline]
pub(crate) fn is_timed(in_flight: usize, sequence: u64) -> bool {
    in_flight == 1 || sequence.is_multiple_of(SAMPLE_INTERVAL)
}

pub(crate) struct Meter {
    progress: Progress,
    recording: AtomicBool,
    /// When the process last continued after a pause between turns.
    resumed: Mutex<Option<Instant>>,
    /// The number of requests that started while recording.
    requests: AtomicU64,
    refused: AtomicU64,
    latencies: Mutex<Vec<Duration>>,
}

/// Has its own cache line, because it is written for every message.
#[repr(align(128))]
struct Progress(AtomicU64);

impl Meter {
    /// Returns the number of messages received, entries committed, replies received or links opened.
    #[inline]
    pub(crate) fn progress(&self) -> u64 {
        self.progress.0.load(Relaxed)
    }

    /// Adds one to the progress. Only one thread at a time may call this, which saves an atomic
    /// read-modify-write.
    #[inline]
    pub(crate) fn advance(&self) {
        self.progress.0.store(self.progress() + 1, Relaxed);
    }

    /// Adds `count` to the progress, from any thread.
    pub(crate) fn advance_by(&self, count: u64) {
        self.progress.0.fetch_add(count, Relaxed);
    }

    /// Counts a message of a stream, after checking that it is in order and has `size` bytes.
    #[inline]
    pub(crate) fn receive(&self, sequence: u64, len: usize, size: usize) -> Result<()> {
        let expected = self.progress();
        ensure!(
            sequence == expected && len == size,
            "expected message {expected} with {size} bytes, but received {sequence} with {len}"
        );
        self.advance();
        Ok(())
    }

    pub(crate) fn set_recording(&self, recording: bool) {
        self.recording.store(recording, Relaxed);
    }

    /// Notes that the process has been stopped until now.
    pub(crate) fn resume(&self) {
        *self.resumed() = Some(Instant::now());
    }

    fn resumed(&self) -> MutexGuard<'_, Option<Instant>> {
        self.resumed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a commit or a reply. With a `start`, also [records its latency](Self::record_latency).
    #[inline]
    pub(crate) fn complete(&self, start: Option<Instant>) {
        // On a multi-thread runtime, several callers complete requests at the same time.
        self.progress.0.fetch_add(1, Relaxed);
        if let Some(start) = start {
            self.record_latency(start);
        }
    }

    /// While recording, records the time since `start`, unless that includes a pause.
    #[inline]
    pub(crate) fn record_latency(&self, start: Instant) {
        if self.recording.load(Relaxed) && self.resumed().is_none_or(|resumed| start >= resumed) {
            let latency = start.elapsed();
            self.latencies().push(latency);
        }
    }

    /// Starts to time a request beside bulk. Its latency includes any wait for queue capacity.
    pub(crate) fn start_request(&self) -> RequestTimer {
        let recorded = self.recording.load(Relaxed);
        self.requests.fetch_add(recorded.into(), Relaxed);
        RequestTimer { start: Instant::now(), recorded, refused: false }
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    pub(crate) fn unanswered(&self) -> u64 {
        self.requests.load(Relaxed).saturating_sub(self.latencies().len() as u64)
    }

    pub(crate) fn latencies(&self) -> MutexGuard<'_, Vec<Duration>> {
        self.latencies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request that has not been answered yet.
pub(crate) struct RequestTimer {
    start: Instant,
    recorded: bool,
    refused: bool,
}

impl RequestTimer {
    /// Counts the request as refused. Further refusals of the same request do not count.
    pub(crate) fn refuse(&mut self) {
        METER.refused.fetch_add((self.recorded && !self.refused).into(), Relaxed);
        self.refused = true;
    }

    pub(crate) fn finish(self) {
        if self.recorded {
            let latency = self.start.elapsed();
            METER.latencies().push(latency);
        }
    }
}
