//! Decides when queued frames are written before the owner's next flush.
//!
//! If a whole window of small requests travels in one write, the two ends take turns sleeping. Writing the
//! first part early lets the peer work on it while this end produces the rest.

use super::segments::COPY_MAX;

/// The number of small frames that are worth a write of their own.
const FRAMES_MIN: u64 = 32;

/// Tracks the frames queued on a link since the owning shard last found its send queue empty.
///
/// An early write is due at most once in that time, so a long burst costs only one more system call.
#[derive(Default)]
pub(super) struct EarlyWrite {
    small_frames: u64,
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only nodes write early"))]
    has_withdrawable: bool,
}

impl EarlyWrite {
    /// Counts a queued frame. Returns whether it makes the early write due.
    #[inline]
    pub(super) fn count_frame(&mut self, body_len: usize) -> bool {
        if body_len > COPY_MAX {
            return false;
        }
        self.small_frames += 1;
        self.small_frames == FRAMES_MIN
    }

    /// Rules out the early write, because the caller may still want to withdraw a queued frame.
    pub(super) fn forbid(&mut self) {
        self.has_withdrawable = true;
    }

    #[cfg(feature = "node")]
    pub(super) fn is_allowed(&self) -> bool {
        !self.has_withdrawable
    }
}
