//! [`Waiters`]: the tasks that wait for a link's writes.

use std::task::Waker;

use replink_transport::codec::Outbound;
use replink_transport::internals::WaitingSends;

#[derive(Default)]
pub(super) struct Waiters {
    pub(super) sends: WaitingSends,
    flushes: Vec<Waker>,
}

impl Waiters {
    /// Wakes `flush` after the next write, or at the next tick.
    pub(super) fn register_flush(&mut self, flush: &Waker) {
        if !self.flushes.iter().any(|waiting| waiting.will_wake(flush)) {
            self.flushes.push(flush.clone());
        }
    }

    /// Wakes the flushes, and the sends for which `outbound` has room.
    pub(super) fn wake_for_progress(&mut self, outbound: &Outbound) {
        self.sends.wake_fitting(outbound);
        self.flushes.drain(..).for_each(Waker::wake);
    }

    pub(super) fn wake_all(&mut self) {
        self.sends.wake_all();
        self.flushes.drain(..).for_each(Waker::wake);
    }
}
