//! How long a graceful close may take (C-3, D-14).

use std::time::Instant;

use replink_frame::GoodbyeReason;

use super::DownReason;
use crate::live::limits::{REPLACEMENT_REQUEST_MAX, RETIRED_CLOSE_MAX};
pub(crate) use crate::live::renewal::has_goodbye;

/// A graceful close, from this end's goodbye until the link is removed.
pub(super) struct GracefulClose {
    /// The reason in this end's goodbye.
    goodbye: GoodbyeReason,
    /// When the connection is closed by force.
    deadline: Instant,
    /// The upper bound on `deadline`, set while the settings no longer accept this link (D-14).
    retired_until: Option<Instant>,
    replacement: Replacement,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replacement {
    None,
    /// This end's goodbye asks the dialer for one. Progress extends the deadline at most `until` then.
    Requested {
        until: Instant,
    },
    /// One has come up. It may have ended since.
    Established,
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
        let replacement =
            if goodbye == GoodbyeReason::SUPERSEDED { Replacement::Established } else { Replacement::None };
        Self { goodbye, deadline, retired_until: None, replacement }
    }

    pub(super) fn goodbye(&self) -> GoodbyeReason {
        self.goodbye
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether a replacement has come up. It may have ended since.
    pub(super) fn has_replacement(&self) -> bool {
        self.replacement == Replacement::Established
    }

    pub(super) fn handle_replacement(&mut self) {
        self.replacement = Replacement::Established;
    }

    /// Records that the only purpose of this end's goodbye is to get a replacement.
    pub(super) fn request_replacement(&mut self, now: Instant) {
        self.replacement = Replacement::Requested { until: now + REPLACEMENT_REQUEST_MAX };
    }

    /// Whether progress on the link can extend the deadline.
    pub(super) fn is_extensible(&self) -> bool {
        self.replacement != Replacement::None
    }

    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Postpones the deadline to `until`, as far as the bounds for a retired link and for a request allow.
    pub(super) fn extend(&mut self, until: Instant) {
        let until = match self.replacement {
            Replacement::Requested { until: at_most } => until.min(at_most),
            Replacement::None | Replacement::Established => until,
        };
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
