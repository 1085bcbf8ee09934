//! [`ReadWaker`]: tells both the caller and the task that a link has input.
//!
//! The *caller* is the application's task that awaits `receive`. The *task* is the link's own, which answers
//! pings while no caller reads. [`engine`](super::engine) describes how the two share the link.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Wake, Waker};

/// The waker of the socket's pending read.
///
/// It wakes the caller of `receive` first, so that a frame reaches it directly. The link's task follows, and
/// reads if the caller has not.
///
/// Only the link's thread polls, but a `Waker` must be `Sync`.
#[derive(Default)]
pub(super) struct ReadWaker {
    /// The caller's waker can hold a cancel token of compio, which holds the runtime, which holds the link's
    /// task and so this value. That cycle of references would leak them all. So a link that ends must
    /// call `wake_caller`, which drops the caller's waker.
    caller: Mutex<Option<Waker>>,
    /// Empty until the task's first run, which needs no wake-up.
    task: OnceLock<Waker>,
    was_woken: AtomicBool,
    /// Whether this has woken the task, which has not run since.
    is_task_due: AtomicBool,
}

impl ReadWaker {
    pub(super) fn set_caller(&self, caller: &Waker) {
        match &mut *self.caller() {
            Some(known) => known.clone_from(caller),
            unknown => *unknown = Some(caller.clone()),
        }
    }

    /// Records that `task` runs.
    pub(super) fn handle_task(&self, task: &Waker) {
        self.task.get_or_init(|| task.clone());
        self.is_task_due.store(false, Ordering::Relaxed);
    }

    /// Wakes the task, unless it is due anyway. Even a needless wake-up from another task costs compio a
    /// system call.
    pub(super) fn wake_task(&self) {
        if !self.is_task_due.swap(true, Ordering::Relaxed)
            && let Some(task) = self.task.get()
        {
            task.wake_by_ref();
        }
    }

    pub(super) fn wake_caller(&self) {
        let caller = self.caller().take(); // The binding releases the lock before the waker runs.
        if let Some(caller) = caller {
            caller.wake();
        }
    }

    /// Returns whether the read has signalled since the last call. If so, the party that asks must poll that
    /// read.
    #[inline]
    pub(super) fn take_signal(&self) -> bool {
        self.was_woken.load(Ordering::Relaxed) && self.was_woken.swap(false, Ordering::Relaxed)
    }

    fn caller(&self) -> MutexGuard<'_, Option<Waker>> {
        self.caller.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for ReadWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.was_woken.store(true, Ordering::Relaxed);
        self.wake_caller();
        self.wake_task();
    }
}
