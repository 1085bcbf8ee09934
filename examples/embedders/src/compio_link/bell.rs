//! A minimal notification primitive for tasks on one thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// Wakes a single waiting task, like a condition variable.
#[derive(Default, Debug)]
pub struct Bell(RefCell<Option<Waker>>);

impl Bell {
    /// Wakes the waiting task, if there is one.
    pub fn ring(&self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }

    /// Waits until `find` returns a value. It is called once now and again after each [`Self::ring`].
    pub async fn until<T>(&self, mut find: impl FnMut() -> Option<T>) -> T {
        poll_fn(|context| {
            let found = find();
            if found.is_none() {
                self.0.replace(Some(context.waker().clone()));
            }
            found.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
