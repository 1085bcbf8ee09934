//! [`RunPermit`]: lets `Incoming` take a batch of messages without the cluster's lock.
//!
//! Small messages arrive many to a frame. If such messages are next in the inbox, `Incoming` gets a view of
//! them, called a *run*, and yields them one by one. It must stop as soon as something else is due first: an
//! urgent item, an item of another peer, or a notice. It learns that from this flag.

use std::sync::atomic::{AtomicBool, Ordering};

/// Only the holder of the cluster's lock changes the permit.
///
/// Relaxed ordering is enough, because a run owns its bytes. If `Incoming` sees a revocation late, it yields
/// a few more messages of the run before the item that was due.
#[derive(Default)]
pub(super) struct RunPermit(AtomicBool);

impl RunPermit {
    #[inline]
    pub(super) fn is_granted(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn grant(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn revoke(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}
