//! Lets an idle ring sleep without counting as iowait, on kernels before Linux 6.15.
//!
//! Those kernels treat every wait in a ring as a wait for a disk, so an idle shard would show as a core at
//! 100 % iowait. An idle ring therefore waits in `ppoll` for the descriptors of its operations, and is
//! entered once one is ready. The ring's own descriptor is no substitute, because deferred completions do not
//! signal it.
//!
//! That costs two more system calls, and some time for each descriptor. A busy ring therefore waits in the
//! ring first, and those waits count as iowait.

use std::os::fd::RawFd;
use std::time::Duration;
use std::{io, ptr};

/// The longest wait in the ring. It is at least one tick of the kernel's clock, because an earlier timer
/// makes the kernel reprogram the clock for each wait.
pub(super) const RING_WAIT_MAX: Duration = Duration::from_millis(10);

/// A sleep is *short* if a completion ends it within this time.
const SHORT_SLEEP_MAX: Duration = Duration::from_micros(250);

/// The number of short sleeps that make a ring busy. A round of heartbeats in a small cluster causes fewer.
const BUSY_SCORE: u8 = 16;

/// Judges from its recent sleeps whether a ring is busy.
#[derive(Default)]
pub(super) struct Load {
    /// Each short sleep adds one, up to twice [`BUSY_SCORE`], and any other sleep halves it. So a busy ring
    /// stays busy through one pause, but not through two.
    score: u8,
}

impl Load {
    pub(super) fn is_busy(&self) -> bool {
        self.score >= BUSY_SCORE
    }

    /// Records a sleep, with its duration if a completion has ended it.
    pub(super) fn record(&mut self, completed_after: Option<Duration>) {
        let is_short = completed_after.is_some_and(|duration| duration <= SHORT_SLEEP_MAX);
        self.score = if is_short { (self.score + 1).min(2 * BUSY_SCORE) } else { self.score / 2 };
    }
}

/// The argument of `ppoll`, which is kept so that a sleep does not allocate.
#[derive(Default)]
pub(super) struct PollSet(Vec<libc::pollfd>);

impl PollSet {
    /// Waits for one of the `awaited` descriptors to have one of its events. Returns `false` after a timeout
    /// or a signal. Any other failure returns `true`, so that the caller waits in the ring instead.
    pub(super) fn wait(
        &mut self,
        awaited: impl IntoIterator<Item = (RawFd, libc::c_short)>,
        timeout: Duration,
    ) -> bool {
        self.0.clear();
        self.0.extend(awaited.into_iter().map(|(fd, events)| libc::pollfd { fd, events, revents: 0 }));
        // A listener has many accepts in flight.
        self.0.dedup_by_key(|entry| (entry.fd, entry.events));
        let timeout = libc::timespec {
            tv_sec: timeout.as_secs().try_into().unwrap_or(i64::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        };
        let count = self.0.len() as libc::nfds_t;
        // SAFETY: the first pointer is valid for `count` entries, `timeout` outlives the call, and the signal
        // mask may be null.
        match unsafe { libc::ppoll(self.0.as_mut_ptr(), count, &raw const timeout, ptr::null()) } {
            -1 => io::Error::last_os_error().kind() != io::ErrorKind::Interrupted,
            ready => ready > 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_series_of_short_sleeps_is_busy() {
        let mut load = Load::default();
        for _ in 0..1000 {
            load.record(Some(Duration::ZERO));
            load.record(Some(Duration::from_secs(1)));
            assert!(!load.is_busy());
        }
        for _ in 0..1000 {
            load.record(Some(SHORT_SLEEP_MAX));
        }
        load.record(None);
        assert!(load.is_busy());
        load.record(None);
        assert!(!load.is_busy());
    }
}
