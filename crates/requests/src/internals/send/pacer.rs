//! [`Pacer`]: one peer's share of the node's rate limit for bulk traffic (M-52).
//!
//! The node's time is divided into slots, and each slot is worth its share of the rate. A peer with bulk to
//! send reserves the next free slot, and only one at a time. Busy peers therefore take turns, whichever shard
//! has them.

use std::time::{Duration, Instant};

use crate::internals::context::Context;

const SLOTS_PER_SECOND: u64 = 100;
const SLOT: Duration = Duration::from_millis(1000 / SLOTS_PER_SECOND);

#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// The bytes that may be sent. A frame may overdraw it, and later slots then pay for that frame.
    allowance: i64,
    /// The start of the slot that this peer has reserved.
    slot: Option<Instant>,
    /// When a frame was last allowed.
    opened_at: Option<Instant>,
    has_spent: bool,
}

impl Pacer {
    /// Returns whether a bulk frame may be sent now. If not, sets a timer.
    pub(crate) fn is_open(&mut self, cx: &mut Context, now: Instant) -> bool {
        let Some(rate) = cx.settings().bulk_rate else {
            *self = Self::default();
            return true;
        };
        let slot_bytes = i64::try_from(rate / SLOTS_PER_SECOND).unwrap_or(i64::MAX).max(1);
        self.allowance = self.allowance.min(slot_bytes); // A reload may have lowered the rate.
        while self.allowance <= 0 {
            // Unused slots since the last frame can pay for it. Otherwise, starting one slot early makes up
            // for a timer that fires late.
            let overdrawn_at = self.opened_at.filter(|_| self.allowance + slot_bytes <= 0);
            let recent = now.checked_sub(SLOT).unwrap_or(now);
            let earliest = overdrawn_at.map_or(recent, |overdrawn_at| overdrawn_at.min(recent));
            let start = *self.slot.get_or_insert_with(|| cx.host().reserve_bulk_slot(earliest, SLOT));
            if start > now {
                cx.wake_at(start);
                return false;
            }
            (self.allowance, self.slot) = (self.allowance + slot_bytes, None);
        }
        self.opened_at = Some(now);
        true
    }

    pub(crate) fn spend(&mut self, bytes: u64) {
        self.allowance = self.allowance.saturating_sub_unsigned(bytes);
        self.has_spent = true;
    }

    /// Returns whether a bulk frame was sent since the last call.
    #[inline]
    pub(crate) fn take_spent(&mut self) -> bool {
        std::mem::take(&mut self.has_spent)
    }
}
