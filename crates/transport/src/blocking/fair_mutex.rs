//! [`FairMutex`], which threads get in the order in which they have asked for it.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread;

use crate::sync::lock;

/// The number of threads that can wait before an unlock wakes more than one of them.
const CONDVARS: usize = 128;

/// A mutex without starvation. With that of `std`, a thread that unlocks and locks again usually beats all
/// waiting ones.
pub(super) struct FairMutex<T> {
    tickets: Mutex<Tickets>,
    /// A thread waits on the one that [belongs to its ticket](Self::condvar).
    served: [Condvar; CONDVARS],
    /// Only the thread whose ticket is being served locks this.
    value: Mutex<T>,
}

#[derive(Default)]
struct Tickets {
    issued: usize,
    serving: usize,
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
        Self {
            tickets: Mutex::default(),
            served: [const { Condvar::new() }; CONDVARS],
            value: Mutex::new(value),
        }
    }

    pub(super) fn lock(&self) -> FairGuard<'_, T> {
        let mut tickets = lock(&self.tickets);
        let ticket = tickets.issued;
        tickets.issued = ticket.wrapping_add(1);
        drop(self.condvar(ticket).wait_while(tickets, |tickets| tickets.serving != ticket));
        FairGuard { value: lock(&self.value), _turn: Turn(self) }
    }

    fn condvar(&self, ticket: usize) -> &Condvar {
        &self.served[ticket % CONDVARS]
    }
}

impl<T: fmt::Debug> fmt::Debug for FairMutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl<T> Drop for Turn<'_, T> {
    fn drop(&mut self) {
        let mut tickets = lock(&self.0.tickets);
        let next = tickets.serving.wrapping_add(1);
        tickets.serving = next;
        let is_awaited = next != tickets.issued;
        // Unlock first, or the woken thread would at once sleep again on this lock.
        drop(tickets);
        // Notifying costs a system call, even if no thread waits.
        if is_awaited {
            self.0.condvar(next).notify_all();
            // If this thread went on and took another ticket, the queue would never empty, and every lock
            // would cost a sleep.
            thread::yield_now();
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
