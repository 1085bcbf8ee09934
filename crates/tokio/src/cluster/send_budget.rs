//! [`SendBudget`]: makes a task that sends in a loop yield to the runtime's other tasks.
//!
//! tokio gives a task 128 units of *cooperative budget* each time it runs. A send to a queue with capacity
//! never waits, so it must spend some of that budget. One unit for each send would make the task yield after
//! 128 small messages, which costs more than sending them. Only every eighth send is therefore charged, and
//! the task yields after 1,024.
//!
//! A task that sends large messages also encrypts and writes them, so it pays for their bytes too. A large
//! message also counts as several sends, so that a charged send follows after 4 to 8 MiB.

use std::task::Context;

use tokio::task::coop;

use crate::yielding::spend_unit;

const SENDS_PER_UNIT: usize = 8;

/// A large message counts as one send for each of these. With less, a sender would lose too much of its share
/// of a busy thread.
const BYTES_PER_SEND: usize = 512 * 1024;

/// A whole budget pays for 512 KiB.
const BYTES_PER_UNIT: usize = 4096;

/// Counts the sends of all tasks of one cluster.
#[derive(Default)]
pub(super) struct SendBudget {
    /// The number of sends before the next charged one.
    free_sends: usize,
}

impl SendBudget {
    #[inline]
    pub(super) fn charges_next_send(&self) -> bool {
        self.free_sends == 0
    }

    #[inline]
    pub(super) fn count_send(&mut self, len: usize) {
        let paid = if self.charges_next_send() { SENDS_PER_UNIT } else { self.free_sends };
        self.free_sends = paid.saturating_sub((len / BYTES_PER_SEND).max(1));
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
        let _ = spend_unit(context);
    }
}
