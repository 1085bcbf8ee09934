//! The wakers of the tasks that wait on a link.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};

/// The wakers of a link's receiving task and sending task.
///
/// Both tasks write, and a stream wakes only the last waker that polled it. Writes therefore use a combined
/// waker that wakes both. Otherwise one task could wait forever after the other was cancelled.
#[derive(Default)]
pub(super) struct TaskWakers(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    receiver: Option<Waker>,
    sender: Option<Waker>,
}

impl TaskWakers {
    pub(super) fn set_receiver(&self, task: &Waker) {
        register(&mut self.lock().receiver, task);
    }

    pub(super) fn set_sender(&self, task: &Waker) {
        register(&mut self.lock().sender, task);
    }

    /// Unregisters the sender. Otherwise a task that both sends and receives would wake itself forever.
    pub(super) fn forget_sender(&self) {
        self.lock().sender = None;
    }

    /// Wakes the sender after the queue has shrunk or the link has ended.
    pub(super) fn wake_sender(&self) {
        let sender = self.lock().sender.take();
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn register(slot: &mut Option<Waker>, task: &Waker) {
    if !slot.as_ref().is_some_and(|waiting| waiting.will_wake(task)) {
        *slot = Some(task.clone());
    }
}

impl Wake for TaskWakers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Waiting { receiver, sender } = std::mem::take(&mut *self.lock());
        for task in [receiver, sender].into_iter().flatten() {
            task.wake();
        }
    }
}
