//! [`SendBudget`]: makes a task that sends in a loop yield to the runtime's other tasks.
//!
//! tokio gives a task 128 units of *cooperative budget* each time it runs. A send to a queue with capacity
//! never waits, so it must spend some of that budget. One unit for each send would make the task yield after
//! 128 small messages, which costs more than sending them. Only every eighth send is therefore charged, and
//! the task yields after 1,024.
//!
//! A task that sends large messages also encrypts and writes them, so it pays for their bytes too. Once
//! the budget is used up, the next send yields, whether or not it is an eighth.

use std::task::{Context, Poll};

use tokio::task::coop;

const SENDS_PER_UNIT: u8 = 8;

/// A whole budget pays for 512 KiB.
const BYTES_PER_UNIT: usize = 4096;

/// Counts the sends of all tasks of one cluster.
#[derive(Default)]
pub(super) struct SendBudget {
    /// The number of sends before the next charged one.
    free_sends: u8,
}

impl SendBudget {
    #[inline]
    pub(super) fn charges_next_send(&self) -> bool {
        self.free_sends == 0
    }

    #[inline]
    pub(super) fn count_send(&mut self) {
        self.free_sends = self.free_sends.checked_sub(1).unwrap_or(SENDS_PER_UNIT - 1);
    }

    /// Spends the units for a message of `len` bytes, as far as the current task has any left.
    #[inline]
    pub(super) fn charge_bytes(len: usize, context: &mut Context<'_>) {
        for _ in 0..len / BYTES_PER_UNIT {
            if !coop::has_budget_remaining() {
                break;
            }
            Self::charge(context);
        }
    }

    /// Spends one unit of the current task's budget. If none is left, tokio runs the task again after the
    /// others.
    #[inline]
    pub(super) fn charge(context: &mut Context<'_>) {
        if let Poll::Ready(unit) = coop::poll_proceed(context) {
            unit.made_progress();
        }
    }
}
