//! Tells how long a database has been waiting for its disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The start times of the system calls on one file that have not returned, at most one per thread. Clones
/// share them.
#[derive(Clone, Default, Debug)]
pub(crate) struct PendingIo(Arc<Mutex<Vec<Instant>>>);

impl PendingIo {
    /// Counts `call` as pending while it runs.
    pub(super) fn track<T>(&self, call: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        self.lock().push(started);
        let result = call();
        let mut pending = self.lock();
        let position =
            pending.iter().position(|&other| other == started).expect("each call removes only one entry");
        pending.swap_remove(position);
        result
    }

    /// Returns the age of the oldest pending call, or zero if there is none. This never waits for the disk.
    pub(crate) fn longest_wait(&self) -> Duration {
        self.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
