//! Cancels snapshot work when the replica shuts down.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A shutdown flag that cancels snapshot work. Clones share the flag.
///
/// openraft does not wait at shutdown for a snapshot that is being built or installed. That work would keep
/// the database open until it finished, so it checks this flag and gives up.
#[derive(Clone, Default, Debug)]
pub struct Ending(Arc<AtomicBool>);

impl Ending {
    /// Sets the flag, which cancels current and future snapshot work.
    pub fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(shutdown_error()) } else { Ok(()) }
    }
}

pub(super) fn shutdown_error() -> io::Error {
    io::Error::other("this replica is shutting down")
}
