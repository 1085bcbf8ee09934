//! [`FairMutex`], which threads get in the order in which they have asked for it.

use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// A mutex without starvation. With that of `std`, a thread that unlocks and locks again usually beats all waiting ones.
#[derive(Debug)]
pub(super) struct FairMutex<T> {
    tickets: Mutex<Tickets>,
    served: Condvar,
    /// Only the thread whose ticket is being served locks this.
    value: Mutex<T>,
}

#[derive(Debug, Default)]
struct Tickets {
    issued: u64,
    serving: u64,
}

pub(super) struct FairGuard<'a, T> {
    /// Declared first, so that the value is free when the next thread gets its turn.
    value: MutexGuard<'a, T>,
    _turn: Turn<'a, T>,
}

/// Serves the next ticket when it is dropped.
struct Turn<'a, T>(&'a FairMutex<T>);

impl<T> FairMutex<T> {
    pub(super) fn new(value: T) -> Self {
        Self { tickets: Mutex::default(), served: Condvar::new(), value: Mutex::new(value) }
    }

    pub(super) fn lock(&self) -> FairGuard<'_, T> {
        let mut tickets = lock(&self.tickets);
        let ticket = tickets.issued;
        tickets.issued += 1;
        drop(self.served.wait_while(tickets, |tickets| tickets.serving != ticket));
        FairGuard { value: lock(&self.value), _turn: Turn(self) }
    }
}

impl<T> Drop for Turn<'_, T> {
    fn drop(&mut self) {
        let mut tickets = lock(&self.0.tickets);
        tickets.serving += 1;
        // Notifying costs a system call, even if no thread waits.
        if tickets.serving < tickets.issued {
            self.0.served.notify_all();
        }
    }
}

impl<T> Deref for FairGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for FairGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// Locks `mutex`, even if another thread has panicked while it held the lock.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
