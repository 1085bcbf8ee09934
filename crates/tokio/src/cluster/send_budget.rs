//! [`SendBudget`]: makes a task that sends in a loop yield to the runtime's other tasks.
//!
//! tokio gives a task 128 units of *cooperative budget* each time it runs. A send to a queue with capacity
//! never waits, so it must spend some of that budget. One unit for each send would make the task yield after
//! 128 small messages, which costs more than sending them. Only every eighth send is therefore charged, and
//! the task yields after 1,024.
//!
//! A task that sends large messages also encrypts and writes them, so it pays for their bytes too. After
//! 4 MiB, the next send is charged even if it is not the eighth.

use std::task::Context;

use tokio::task::coop;

use crate::yielding::spend_unit;

const SENDS_PER_UNIT: usize = 8;

/// The bytes after which the next send is charged. With less, a sender would lose too much of its share of a
/// busy thread.
const BYTES_BETWEEN_CHARGES: usize = 4 << 20;

/// What a smaller message counts as.
const SEND_BYTES_MIN: usize = BYTES_BETWEEN_CHARGES / SENDS_PER_UNIT;

/// A whole budget pays for 512 KiB.
const BYTES_PER_UNIT: usize = 4096;

/// Counts the sends of all tasks of one cluster.
#[derive(Default)]
pub(super) struct SendBudget {
    /// The bytes that may be sent before the next charged send.
    free_bytes: usize,
}

impl SendBudget {
    #[inline]
    pub(super) fn charges_next_send(&self) -> bool {
        self.free_bytes == 0
    }

    #[inline]
    pub(super) fn count_send(&mut self, len: usize) {
        let paid = if self.charges_next_send() { BYTES_BETWEEN_CHARGES } else { self.free_bytes };
        self.free_bytes = paid.saturating_sub(len.max(SEND_BYTES_MIN));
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
