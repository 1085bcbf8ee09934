//! Time limits that make a socket test fail instead of hanging.

use std::io::{Write, stderr};
use std::panic::{catch_unwind, resume_unwind};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::descriptors::Reservation;

/// The time limit for one test. It is generous, so that only a hang exceeds it.
pub const TEST_TIME_MAX: Duration = Duration::from_secs(240);

/// Returns a generous deadline for an operation that is expected to succeed.
pub fn test_deadline() -> Instant {
    Instant::now() + TEST_TIME_MAX / 2
}

/// Runs `test` on its own thread, and fails if it takes longer than [`TEST_TIME_MAX`].
///
/// The time starts once the process has enough [descriptors](crate::descriptors) for another test.
///
/// # Panics
///
/// If `test` panics or times out.
pub fn with_watchdog<T: Send + 'static>(test: impl FnOnce() -> T + Send + 'static) -> T {
    let _descriptors = Reservation::ordinary();
    let (done, wait) = channel();
    let name = thread::current().name().unwrap_or("test").to_owned();
    let spawned = thread::Builder::new().name(name).spawn(move || {
        Reservation::inherit();
        let result = test();
        let _ = done.send(());
        result
    });
    let handle = spawned.unwrap();
    match wait.recv_timeout(TEST_TIME_MAX) {
        // `Disconnected` means that the test panicked. Joining propagates the panic.
        Ok(()) | Err(RecvTimeoutError::Disconnected) => {
            handle.join().unwrap_or_else(|panic| resume_unwind(panic))
        }
        Err(RecvTimeoutError::Timeout) => panic!("the test timed out after {TEST_TIME_MAX:?}"),
    }
}

/// Runs a test that needs a real timeout not to expire, which a pause of the machine can defeat.
///
/// `test` multiplies its timeouts and its waits by the argument. If it fails, it runs again with longer times.
/// A defect in the handling of time fails at every scale. Prefer a gate or virtual time where one is possible.
///
/// # Panics
///
/// If `test` fails at the largest scale.
pub fn with_growing_times(test: fn(u32)) {
    for scale in [1, 4] {
        if catch_unwind(|| with_watchdog(move || test(scale))).is_ok() {
            return;
        }
        // Bypass the harness, which hides the output of a test that passes in the end.
        let _ = writeln!(
            stderr(),
            "repeating {} with longer times",
            thread::current().name().unwrap_or("a test")
        );
    }
    with_watchdog(move || test(16));
}
