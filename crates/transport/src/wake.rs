//! Wakes tasks from code that may run during a panic, which is all that a destructor can reach.
//!
//! compio aborts the process if a thread that unwinds wakes a task of another thread. Such a thread therefore
//! leaves the wake-up to a new one.

use std::task::Waker;
use std::thread;

use crate::sys::start_thread;

/// Wakes `task`, which may belong to any thread and runtime.
#[inline]
pub fn wake_task(task: Waker) {
    if thread::panicking() { wake_from_new_thread(vec![task]) } else { task.wake() }
}

/// Like [`wake_task`], for several tasks in this order.
pub(crate) fn wake_tasks(tasks: impl IntoIterator<Item = Waker>) {
    if thread::panicking() {
        wake_from_new_thread(tasks.into_iter().collect());
    } else {
        tasks.into_iter().for_each(Waker::wake);
    }
}

#[cold]
fn wake_from_new_thread(tasks: Vec<Waker>) {
    if tasks.is_empty() {
        return;
    }
    let copies = tasks.clone();
    if start_thread("replink-wake", move || copies.into_iter().for_each(Waker::wake)).is_err() {
        // The tasks would otherwise wait forever, and most runtimes do not mind.
        tasks.into_iter().for_each(Waker::wake);
    }
}
