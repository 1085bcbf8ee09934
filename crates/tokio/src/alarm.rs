//! [`Alarm`]: a timer that a task can check on every wake-up without reading a clock.

use std::task::{Context, Poll, Waker};
use std::time::Instant;

use tokio::task::coop;

use crate::timer::Timer;

#[derive(Debug, Default)]
pub(crate) struct Alarm {
    timer: Timer,
    /// The deadline for which the timer was set, and the task that it wakes.
    armed: Option<(Instant, Waker)>,
}

impl Alarm {
    /// Returns whether the current task will be woken by `deadline`, and has not been yet.
    #[inline]
    pub(crate) fn covers(&self, deadline: Instant, context: &Context<'_>) -> bool {
        self.armed.as_ref().is_some_and(|(armed, task)| *armed <= deadline && task.will_wake(context.waker()))
            && self.timer.is_running()
    }

    /// Waits until `deadline`, which may be on any clock. `due` is the same time on the runtime's clock.
    pub(crate) fn poll(
        &mut self,
        deadline: Instant,
        due: tokio::time::Instant,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let polled = self.timer.poll(due, context);
        // Without budget, a tokio timer is pending although it has not taken the waker.
        let is_armed = polled.is_pending() && coop::has_budget_remaining();
        self.armed = is_armed.then(|| (deadline, context.waker().clone()));
        polled
    }
}
