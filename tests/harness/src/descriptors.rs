//! Shares the process's file descriptors among the tests that run at the same time.
//!
//! The soft limit is often 1,024 or 256, which is too few for eight tests with sockets. So the first
//! reservation raises it as far as the hard limit allows. If that is still too few, tests wait for each
//! other.

use std::cell::Cell;
use std::os::fd::AsFd;
use std::sync::{Condvar, LazyLock, Mutex};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::skip::skipped;

/// The descriptors that a test may hold without asking for more.
const ORDINARY: u64 = 128;

/// The descriptors that are left to the harness and to tests that reserve none.
const UNRESERVED: u64 = 64;

/// The highest soft limit that macOS accepts, even if the hard limit is infinite.
const LIMIT_MAX: u64 = 10_240;

/// How many descriptors can be reserved at once.
static CAPACITY: LazyLock<u64> = LazyLock::new(|| raise_soft_limit().saturating_sub(UNRESERVED));

static RESERVED: Mutex<u64> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

thread_local! {
    /// Whether this thread works for a test that has a reservation. A second one could wait for the first
    /// forever.
    static IS_COVERED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test that holds up to `count` descriptors at once, or reports it as skipped if the hard limit is
/// too low.
///
/// A test under [`with_watchdog`](crate::watchdog::with_watchdog) needs this only for more than 128.
pub fn with_descriptors(count: usize, test: impl FnOnce()) {
    let count = count as u64;
    if count > *CAPACITY {
        return skipped(format_args!("the hard limit on open files is below {}", count + UNRESERVED));
    }
    let _reservation = Reservation::wait_for(count);
    test();
}

/// Returns whether an outer event loop would find `descriptor` readable now. An interrupted check finds
/// nothing.
pub fn is_readable(descriptor: &impl AsFd) -> bool {
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(descriptor, PollFlags::IN)], Some(&no_wait)) == Ok(1)
}

/// Descriptors that one test may use. Dropping it releases them.
pub(crate) struct Reservation(u64);

impl Reservation {
    /// Reserves enough for an ordinary test, unless this thread is already covered.
    pub(crate) fn ordinary() -> Option<Self> {
        // Miri has no resource limits.
        if IS_COVERED.get() || cfg!(miri) {
            return None;
        }
        Some(Self::wait_for(ORDINARY.min(*CAPACITY)))
    }

    /// Records that the calling thread works under the reservation of the thread that started it.
    pub(crate) fn inherit() {
        IS_COVERED.set(true);
    }

    fn wait_for(count: u64) -> Self {
        let is_full = |reserved: &mut u64| *reserved + count > *CAPACITY;
        let mut reserved = RELEASED.wait_while(RESERVED.lock().unwrap(), is_full).unwrap();
        *reserved += count;
        IS_COVERED.set(true);
        Self(count)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        IS_COVERED.set(false);
        *RESERVED.lock().unwrap() -= self.0;
        RELEASED.notify_all();
    }
}

/// Raises the soft limit on open files, and returns the new one.
fn raise_soft_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let soft = limit.current.unwrap_or(LIMIT_MAX);
    let wanted = limit.maximum.unwrap_or(LIMIT_MAX).min(LIMIT_MAX);
    if soft >= wanted {
        return soft;
    }
    match setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
        Ok(()) => wanted,
        Err(_) => soft,
    }
}
