//! Tells a timeout from a wrong result, for tests that need a short, real timeout not to expire.
//!
//! A pause of the machine can make any such timeout expire, so the test runs again with longer times. A wrong
//! result may come from a race that the next run would miss, so it fails the test at once.

use std::any::Any;
use std::fmt::Display;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use crate::watchdog::with_watchdog;

/// The start of the panic message of [`timed_out`].
const MARK: &str = "[timeout] ";

/// Runs `test`, which multiplies its timeouts and its waits by the argument. If it calls [`timed_out`], it
/// runs again at the scale 4, and then at 16.
///
/// A defect in the handling of time fails at every scale. Prefer a gate or virtual time where one is
/// possible.
///
/// # Panics
///
/// If `test` times out at the largest scale, or if it hangs or fails in any other way at any scale.
pub fn with_growing_times(test: fn(u32)) {
    // `eprintln!` would go to the test harness, which hides the output of a test that passes in the end.
    repeat_after_timeouts(test, &mut io::stderr());
}

/// Like [`with_growing_times`], but reports each repeat to `log`. The summary of `.ci/run` collects these
/// lines.
pub fn repeat_after_timeouts(test: fn(u32), log: &mut impl Write) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("a test");
    for scale in [1, 4] {
        let Err(panic) = catch_unwind(|| with_watchdog(move || test(scale))) else { return };
        let Some(what) = timeout_in(&*panic) else { resume_unwind(panic) };
        let _ = log.write_all(format!("repeated: {name}: timeout at scale {scale}: {what}\n").as_bytes());
    }
    with_watchdog(move || test(16));
}

/// Fails the test because a time limit has expired. [`with_growing_times`] repeats a test only after this
/// failure.
#[track_caller]
pub fn timed_out(what: impl Display) -> ! {
    panic!("{MARK}{what}");
}

/// Returns the first line of the argument of [`timed_out`], if that function has caused `panic`.
fn timeout_in(panic: &(dyn Any + Send)) -> Option<&str> {
    panic.downcast_ref::<String>()?.strip_prefix(MARK)?.lines().next()
}

/// Runs a short `step` that the other end may cut off from `deadline` on, without saying why. A failure after
/// the deadline counts as a timeout, so keep the assertions that the test is about outside of `step`.
#[track_caller]
pub fn racing<T>(deadline: Instant, what: &str, step: impl FnOnce() -> T) -> T {
    match catch_unwind(AssertUnwindSafe(step)) {
        Ok(value) => value,
        Err(_) if Instant::now() >= deadline => timed_out(format_args!("{what} missed its deadline")),
        Err(panic) => resume_unwind(panic),
    }
}

/// Joins `threads` and passes on a panic, which [`thread::scope`] would replace with its own. A wrong result
/// takes precedence over a timeout.
pub fn join_all(threads: Vec<ScopedJoinHandle<'_, ()>>) {
    let panics = threads.into_iter().filter_map(|thread| thread.join().err());
    if let Some(panic) = panics.min_by_key(|panic| timeout_in(&**panic).is_some()) {
        resume_unwind(panic);
    }
}

/// Measures the longest round of a loop that must poll a node regularly.
#[derive(Debug, Default)]
pub struct Rounds {
    last_began: Option<Instant>,
    longest: Duration,
}

impl Rounds {
    /// Records that a round begins, and that the previous one has ended.
    pub fn begin(&mut self) {
        let now = Instant::now();
        if let Some(began) = self.last_began.replace(now) {
            self.longest = self.longest.max(now - began);
        }
    }

    /// Calls [`timed_out`] if a round has taken `limit` or longer.
    #[track_caller]
    pub fn expect_shorter_than(&self, limit: Duration) {
        if self.longest >= limit {
            timed_out(format_args!("a round of polling took {:?}, and the limit is {limit:?}", self.longest));
        }
    }
}
