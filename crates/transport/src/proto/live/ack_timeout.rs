//! Detects a vanished peer host from missing TCP acknowledgements, on links whose heartbeats are off or
//! cannot be heard.

use std::time::{Duration, Instant};

/// How often to check a connection for overdue acknowledgements.
pub(crate) const ACK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a host may stay silent while an acknowledgement is outstanding.
///
/// Including the check interval, a vanished host is detected within 30 seconds. This also holds if it
/// vanished while the link was idle. The silence then started with the TCP keepalive probes
/// (`Link::keep_alive`), which the kernel stops as soon as data is sent.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Tracks how long one connection has been waiting for an acknowledgement.
#[derive(Debug, Default)]
pub(crate) struct AckTimeout {
    /// When a check first found an acknowledgement outstanding. Cleared when a check finds none.
    since: Option<Instant>,
}

impl AckTimeout {
    /// Records the result of `Link::unacknowledged_for`, and returns
    /// whether the peer's host should be considered gone.
    pub(crate) fn is_over(&mut self, unacknowledged: Option<Duration>, now: Instant) -> bool {
        let Some(silent) = unacknowledged else {
            self.since = None;
            return false;
        };
        // A long silence alone is not enough: after an idle period, the last acknowledgement is old although
        // the next may be about to arrive. So the acknowledgement must also have been outstanding for a full
        // interval.
        let outstanding = now.saturating_duration_since(*self.since.get_or_insert(now));
        outstanding >= ACK_CHECK_INTERVAL && silent >= SILENCE_MAX
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn expires_only_after_long_silence_with_an_ack_outstanding() {
        let (mut timeout, start) = (AckTimeout::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let silent = |seconds| Some(Duration::from_secs(seconds));
        assert!(!timeout.is_over(silent(100), at(0)), "the data was only just sent");
        assert!(!timeout.is_over(silent(104), at(4)));
        assert!(!timeout.is_over(None, at(5)), "everything is acknowledged");
        assert!(!timeout.is_over(silent(60), at(60)));
        assert!(!timeout.is_over(silent(1), at(65)), "an ACK arrived recently");
        assert!(!timeout.is_over(silent(19), at(83)));
        assert!(timeout.is_over(silent(20), at(84)));
    }
}
