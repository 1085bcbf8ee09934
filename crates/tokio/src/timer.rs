//! A timer for deadlines that are postponed frequently.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, Sleep, sleep_until};

/// A reusable timer. Most deadlines are postponed long before they expire, so it resets the runtime's timer
/// only to an earlier time, or after it has fired.
#[derive(Debug, Default)]
pub(crate) struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Like [`Timer::poll`], but reads the clock first. A tokio timer stays pending while the task is out of
    /// cooperative budget, which constant traffic can use up on every poll.
    #[cfg(feature = "stream")]
    pub(crate) fn poll_deadline(&mut self, due: Instant, context: &mut Context<'_>) -> Poll<()> {
        if Instant::now() >= due { Poll::Ready(()) } else { self.poll(due, context) }
    }

    /// Returns whether the runtime's timer is set, and has not fired.
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.0.as_ref().is_some_and(|sleep| !sleep.is_elapsed())
    }

    /// Waits until `due`.
    pub(crate) fn poll(&mut self, due: Instant, context: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if sleep.deadline() > due || sleep.is_elapsed() {
            sleep.as_mut().reset(due);
        }
        loop {
            ready!(sleep.as_mut().poll(context));
            if sleep.deadline() >= due {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(due);
        }
    }
}
