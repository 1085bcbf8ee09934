//! [`Operation`]: a read, a write or a shutdown whose cancellation reaches the kernel.

use std::pin::Pin;
use std::task::{Context, Poll};

use compio::runtime::Runtime;

/// An operation on a stream. Dropping it cancels it.
pub(crate) struct Operation<'a, T> {
    future: Pin<Box<dyn Future<Output = T> + 'a>>,
    is_done: bool,
}

impl<'a, T> Operation<'a, T> {
    pub(crate) fn new(future: Pin<Box<dyn Future<Output = T> + 'a>>) -> Self {
        Self { future, is_done: false }
    }
}

impl<T> Future for Operation<'_, T> {
    type Output = T;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let polled = self.future.as_mut().poll(context);
        self.is_done = polled.is_ready();
        polled
    }
}

impl<T> Drop for Operation<'_, T> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_done {
            prepare_cancellation();
        }
    }
}

/// Makes room for a cancellation in the runtime's submission queue.
///
/// compio drops a cancellation if that queue is full. The operation would then last until its peer acts, and
/// keep the socket open.
#[cold]
pub(crate) fn prepare_cancellation() {
    if let Some(runtime) = Runtime::try_current()
        && runtime.flush()
    {
        runtime.waker().wake(); // The flush has consumed a wake-up that was meant for the runtime.
    }
}
