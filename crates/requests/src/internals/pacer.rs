//! [`Pacer`]: one peer's share of the node's rate limit for bulk traffic (M-15).
//!
//! The node's time is divided into slots, and each slot is worth its share of the rate. A peer with bulk to send
//! reserves the next free slot, and only one at a time. Busy peers therefore take turns, whichever shard has them.

use std::time::{Duration, Instant};

use super::context::Context;

const SLOTS_PER_SECOND: u64 = 100;
const SLOT: Duration = Duration::from_millis(1000 / SLOTS_PER_SECOND);

#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// The bytes that may be sent. A frame may overdraw it, and later slots then pay for that frame.
    allowance: i64,
    /// The start of the slot that this peer has reserved.
    slot: Option<Instant>,
}

impl Pacer {
    /// Returns whether a bulk frame may be sent now. If not, sets a timer.
    pub(super) fn is_open(&mut self, cx: &mut Context, now: Instant) -> bool {
        let Some(rate) = cx.settings.bulk_rate else {
            *self = Self::default();
            return true;
        };
        let slot_bytes = i64::try_from(rate / SLOTS_PER_SECOND).unwrap_or(i64::MAX).max(1);
        self.allowance = self.allowance.min(slot_bytes); // A reload may have lowered the rate.
        while self.allowance <= 0 {
            // Starting one slot early makes up for a timer that fires late.
            let earliest = now.checked_sub(SLOT).unwrap_or(now);
            let start = *self.slot.get_or_insert_with(|| cx.host.reserve_bulk_slot(earliest, SLOT));
            if start > now {
                cx.wake_at(start);
                return false;
            }
            (self.allowance, self.slot) = (self.allowance + slot_bytes, None);
        }
        true
    }

    pub(super) fn spend(&mut self, bytes: u64) {
        self.allowance = self.allowance.saturating_sub_unsigned(bytes);
    }
}
