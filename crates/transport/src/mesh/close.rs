//! The deadline of a graceful close (C-3, D-14).

use std::time::{Duration, Instant};

use replink_frame::GoodbyeReason;

use super::DownReason;

/// The longest that a link may spend closing once the settings no longer accept it, even if it still carries
/// traffic.
const RETIRED_CLOSE_MAX: Duration = Duration::from_secs(60);

/// A graceful close, from this end's goodbye until the link is removed.
pub(super) struct GracefulClose {
    /// The reason in this end's goodbye.
    goodbye: GoodbyeReason,
    /// When the connection is closed by force.
    deadline: Instant,
    /// The upper bound on `deadline`, set while the settings no longer accept this link (D-14).
    retired_until: Option<Instant>,
    has_successor: bool,
}

/// Returns the reason that `Down` carries for a link that this end closed with `goodbye`.
pub(super) fn down_reason(goodbye: GoodbyeReason) -> DownReason {
    match goodbye {
        GoodbyeReason::SUPERSEDED => DownReason::Superseded,
        _ => DownReason::Ended(goodbye),
    }
}

impl GracefulClose {
    pub(super) fn new(goodbye: GoodbyeReason, deadline: Instant) -> Self {
        Self { goodbye, deadline, retired_until: None, has_successor: goodbye == GoodbyeReason::SUPERSEDED }
    }

    pub(super) fn goodbye(&self) -> GoodbyeReason {
        self.goodbye
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether a successor has come up. It may have ended since.
    pub(super) fn has_successor(&self) -> bool {
        self.has_successor
    }

    pub(super) fn handle_successor(&mut self) {
        self.has_successor = true;
    }

    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Postpones the deadline to `until`, as far as the bound for a retired link allows.
    pub(super) fn extend(&mut self, until: Instant) {
        let until = self.retired_until.map_or(until, |at_most| until.min(at_most));
        self.deadline = self.deadline.max(until);
    }

    pub(super) fn shorten(&mut self, until: Instant) {
        self.deadline = self.deadline.min(until);
    }

    /// Records whether the settings still accept this link. If they do not, the close is bounded, so that the
    /// holder of a leaked key cannot keep the link open forever.
    pub(super) fn set_retired(&mut self, is_retired: bool, now: Instant) {
        self.retired_until = is_retired.then(|| self.retired_until.unwrap_or(now + RETIRED_CLOSE_MAX));
        if let Some(until) = self.retired_until {
            self.shorten(until);
        }
    }
}
