//! Time limits that make a socket test fail instead of hanging.

use std::panic::resume_unwind;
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
    watch(Box::new(test))
}

/// Takes a box, because the code that starts a thread would otherwise be compiled again for each test.
fn watch<T: Send + 'static>(test: Box<dyn FnOnce() -> T + Send>) -> T {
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
