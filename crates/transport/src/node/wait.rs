//! Waiting until something can be sent, in a thread or in a task.
//!
//! Whoever waits is written down first and looks then, so what happens in between wakes it: no wake-up is lost.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::SendCause;

/// Identifies a waiter across repeated registrations.
pub(super) type WaiterId = u64;

/// Those who wait for one thing.
#[derive(Default)]
pub(super) struct Waiters {
    /// Whether there are any: so that nobody else pays for the lock.
    any: AtomicBool,
    next: AtomicU64,
    wakers: Mutex<Vec<(WaiterId, Waker)>>,
}

impl Waiters {
    /// Written down, or written down anew.
    pub(super) fn register(&self, id: &mut Option<WaiterId>, waker: &Waker) {
        let id = *id.get_or_insert_with(|| self.next.fetch_add(1, Ordering::Relaxed));
        let mut wakers = self.lock();
        match wakers.iter_mut().find(|(other, _)| *other == id) {
            Some((_, old)) => old.clone_from(waker),
            None => wakers.push((id, waker.clone())),
        }
        self.any.store(true, Ordering::SeqCst);
    }

    pub(super) fn deregister(&self, id: Option<WaiterId>) {
        if let Some(id) = id {
            self.lock().retain(|(other, _)| *other != id);
        }
    }

    /// Whether anybody waits.
    pub(super) fn has_waiters(&self) -> bool {
        self.any.load(Ordering::SeqCst)
    }

    /// Has all look again.
    #[inline]
    pub(super) fn wake(&self) {
        if self.has_waiters() {
            self.wake_all();
        }
    }

    #[cold]
    fn wake_all(&self) {
        let mut wakers = self.lock();
        self.any.store(false, Ordering::SeqCst);
        let woken = std::mem::take(&mut *wakers);
        drop(wakers); // a waker may do anything
        for (_, waker) in woken {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(WaiterId, Waker)>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why waiting came to nothing.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WaitError {
    /// The time is over.
    #[error("it did not come about in time")]
    TimedOut,
    /// Nothing more goes out on this link: the next one to the same peer is another.
    #[error(transparent)]
    Gone(#[from] SendCause),
    /// There never is such a link: to this replica itself, or on a lane that the configuration has not.
    #[error("a replica has no link to itself, nor on a lane that is not below cluster.link.lanes")]
    NoSuchLink,
    /// The replica was taken out of the configuration.
    #[error("the replica is not in the configuration any more")]
    Removed,
    /// The node was shut down or handed over, or one of its shards is gone.
    #[error("the node has stopped")]
    Stopped,
}

/// Wakes a thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// What `future` comes to, in this thread, for `timeout` at most.
pub(super) fn block_on<T>(
    future: impl Future<Output = Result<T, WaitError>>,
    timeout: Duration,
) -> Result<T, WaitError> {
    let begun = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
            return result;
        }
        match timeout.checked_sub(begun.elapsed()) {
            Some(left) if !left.is_zero() => thread::park_timeout(left),
            _ => return Err(WaitError::TimedOut),
        }
    }
}
