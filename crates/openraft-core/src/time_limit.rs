//! [`TimeLimit`]: how long an append or a snapshot may take.

use std::time::Duration;

use crate::error::CallError;

/// The least time that an append may take, or a snapshot may make no progress.
///
/// openraft suggests 37 ms and 150 ms by default. A slow disk or a rate limit exceeds that, and sending the
/// data again would then slow them further. A dead link does not wait for this limit, because it fails its
/// requests itself.
const TRANSFER_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The most by which timeouts multiply the limit. openraft purges no entry while it waits for that entry's
/// append.
const FACTOR_MAX: u32 = 32;

/// The time limit of one client's transfers. It doubles after each timeout, because a transfer that is merely
/// slow would otherwise be repeated forever.
pub(crate) struct TimeLimit {
    factor: u32,
}

impl TimeLimit {
    pub(crate) fn new() -> Self {
        Self { factor: 1 }
    }

    /// Returns the limit for a transfer for which openraft has `suggested` one.
    pub(crate) fn get(&self, suggested: Duration) -> Duration {
        suggested.max(TRANSFER_TIMEOUT_MIN).saturating_mul(self.factor)
    }

    pub(crate) fn handle_error(&mut self, error: &CallError) {
        if error.is_timeout() {
            self.factor = FACTOR_MAX.min(2 * self.factor);
        }
    }
}
