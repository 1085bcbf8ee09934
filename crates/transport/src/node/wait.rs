//! Waiting for a condition, in an async task or a blocking thread.
//!
//! A waiter registers before it checks the condition, so no wake-up is lost.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::debug::debug_as_display;
use crate::proto::codec::SendCause;
use crate::sync::{AtomicBool, Mutex, MutexGuard};
use crate::wake::wake_tasks;

/// Identifies a waiter across repeated registrations.
pub(super) type WaiterId = u64;

/// The tasks and threads that wait for one condition. They are woken in the order in which they began to
/// wait.
#[derive(Default)]
pub(super) struct Waiters {
    /// Whether any waiter has a waker. It lets `wake` skip the lock.
    any: AtomicBool,
    next: AtomicU64,
    /// The oldest is first. One that has been woken keeps its place until it is deregistered.
    list: Mutex<Vec<Waiter>>,
}

struct Waiter {
    id: WaiterId,
    /// `None` from a wake-up until the next registration.
    waker: Option<Waker>,
}

impl Waiters {
    /// Adds a waiter, or updates its waker. `id` is assigned on the first call.
    pub(super) fn register(&self, id: &mut Option<WaiterId>, waker: &Waker) {
        let id = *id.get_or_insert_with(|| self.next.fetch_add(1, Ordering::Relaxed));
        let mut waiters = self.lock();
        match waiters.iter_mut().find(|waiter| waiter.id == id) {
            Some(Waiter { waker: Some(old), .. }) => old.clone_from(waker),
            Some(woken) => woken.waker = Some(waker.clone()),
            None => waiters.push(Waiter { id, waker: Some(waker.clone()) }),
        }
        self.any.store(true, Ordering::SeqCst);
    }

    pub(super) fn deregister(&self, id: Option<WaiterId>) {
        if let Some(id) = id {
            self.lock().retain(|waiter| waiter.id != id);
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.any.load(Ordering::SeqCst)
    }

    /// Returns whether a waiter that is older than `id` has been woken, and has not run since.
    pub(super) fn is_older_waiter_due(&self, id: Option<WaiterId>) -> bool {
        self.lock().iter().take_while(|waiter| Some(waiter.id) != id).any(|waiter| waiter.waker.is_none())
    }

    /// Wakes all waiters. Each checks its condition again, and registers again if it must.
    #[inline]
    pub(super) fn wake(&self) {
        if self.has_waiters() {
            self.wake_all();
        }
    }

    #[cold]
    fn wake_all(&self) {
        wake_tasks(self.take_wakers());
    }

    /// Returns the wakers of all waiters. The caller must wake them, and hold no lock meanwhile, because a
    /// waker may run arbitrary code.
    pub(super) fn take_wakers(&self) -> Vec<Waker> {
        let mut waiters = self.lock();
        self.any.store(false, Ordering::SeqCst);
        waiters.iter_mut().filter_map(|waiter| waiter.waker.take()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error returned when waiting for a link, or for capacity on a link, fails.
#[derive(Error, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitError {
    /// The timeout passed.
    #[error("timed out while waiting on a link")]
    TimedOut,
    /// The link accepts no more frames. The next link to that peer needs a new sender.
    #[error(transparent)]
    Gone(#[from] SendCause),
    /// The link can never exist: the peer is this replica, or the lane is not configured.
    #[error(
        "no such link: the peer must be another replica, on a lane below cluster.link.lanes; \
         links of version 1 or without a key have only lane 0"
    )]
    NoSuchLink,
    /// A reload has removed the replica.
    #[error("the replica was removed from the configuration")]
    Removed,
    /// The node has shut down, handed off, or lost a shard.
    #[error("the node has stopped")]
    Stopped,
}

debug_as_display!(WaitError);

/// A waker that unparks a thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `future` on this thread for at most `timeout`.
pub(super) fn block_on<T>(
    future: impl Future<Output = Result<T, WaitError>>,
    timeout: Duration,
) -> Result<T, WaitError> {
    let began = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
            return result;
        }
        match timeout.checked_sub(began.elapsed()) {
            Some(left) if !left.is_zero() => thread::park_timeout(left),
            _ => return Err(WaitError::TimedOut),
        }
    }
}
