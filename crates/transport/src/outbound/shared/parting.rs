//! What a node has to know of a queue whose link ends, or goes elsewhere.

use super::{End, SharedOutbound};
use crate::outbound::Outbound;

impl<W> SharedOutbound<W> {
    /// Whether somebody has a [`Loan`](super::Loan).
    pub(crate) fn is_lent(&self) -> bool {
        self.lock().lent
    }

    /// Whether the goodbye is out, and all that was queued before it.
    pub(crate) fn has_left(&self) -> bool {
        self.lock().end == Some(End::Left)
    }

    /// How many frames are not written, or were dropped. A goodbye is the last of them, and does not count.
    pub(crate) fn undelivered(&self) -> u64 {
        let queue = self.lock();
        let queued = queue.outbound.held().map_or(0, Outbound::queued_frames) as u64;
        (queue.dropped_frames + queued).saturating_sub(queue.has_goodbye.into())
    }

    /// What was taken goes to nobody after all: its frames count as dropped here.
    pub(crate) fn drop_taken(&self, outbound: Outbound) {
        self.lock().dropped_frames += outbound.queued_frames() as u64;
        drop(outbound); // may free much memory: not while the lock is held
    }
}
