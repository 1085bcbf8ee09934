//! Synchronization primitives: those of `std`, or under `cfg(loom)` those of the loom model checker, which
//! explores every interleaving.

cfg_select! {
    loom => {
        use loom::sync as primitives;

        // loom runs all of its threads on one OS thread, so it needs its own thread-local storage.
        #[cfg(feature = "node")]
        loom::thread_local!(static THREAD_MARKER: Box<u8> = Box::default());
    }
    _ => {
        use std::sync as primitives;

        #[cfg(feature = "node")]
        thread_local!(static THREAD_MARKER: u8 = const { 0 });
    }
}

#[cfg(feature = "node")]
pub(crate) use primitives::atomic::{AtomicBool, AtomicUsize};
pub(crate) use primitives::{Mutex, MutexGuard};
#[cfg(feature = "node")]
pub(crate) use primitives::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Returns an ID that is unique among running threads: the address of a thread-local variable.
#[cfg(feature = "node")]
#[inline]
pub(crate) fn current_thread() -> usize {
    THREAD_MARKER.with(|marker| {
        let marker: &u8 = marker; // under loom, this dereferences the box
        std::ptr::from_ref(marker) as usize
    })
}

/// Locks a mutex of `std` even if it is poisoned. Use it only where no update can be left half done.
#[cfg(any(feature = "blocking", feature = "node"))]
#[inline]
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
