//! Per-thread CPU time.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns the user and system CPU time that the calling thread has used so far.
pub(crate) fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, nanos) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(seconds.unwrap_or_default(), nanos.unwrap_or_default())
}
