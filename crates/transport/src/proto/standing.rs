//! [`Standing`]: whether the present settings accept a link whose handshake may have used earlier ones (C-4).

use replink_frame::{Flags, GoodbyeReason, Status, Version};
use replink_handshake::{Authentication, Peer};

/// The lane that probes dial. No replica uses it, so a probe under a running replica's id does not replace
/// that replica's link. Version 1 has no lanes.
pub const PROBE_LANE: u16 = u16::MAX;

/// What the settings say about one peer. A node and an endpoint each look this up in their own form of the
/// settings.
#[derive(Clone, Copy)]
pub(crate) struct Standing {
    pub(crate) is_member: bool,
    /// Whether the link's key, or its lack of one, is accepted from this peer.
    pub(crate) is_key_accepted: bool,
    pub(crate) min_version: Version,
    pub(crate) required: Flags,
}

impl Standing {
    /// Returns the status with which to refuse a new link with `peer`, or `None` if it is accepted.
    pub(crate) fn refusal(self, peer: &Peer) -> Option<Status> {
        // An unauthenticated link always has version 1 and no flags, so those settings do not concern it
        // (H-12).
        let is_authenticated = peer.authentication != Authentication::Disabled;
        if !self.is_member {
            Some(Status::NOT_ALLOWED)
        } else if !self.is_key_accepted {
            Some(Status::UNKNOWN_KEY)
        } else if is_authenticated && peer.version < self.min_version {
            Some(Status::UNSUPPORTED_VERSION)
        } else if is_authenticated && !peer.flags.contains(self.required) {
            Some(Status::POLICY_MISMATCH)
        } else {
            None
        }
    }

    /// Returns the reason to close an established link with `peer`, or `None` if it is accepted.
    pub(crate) fn close_reason(self, peer: &Peer) -> Option<GoodbyeReason> {
        let reason = if self.is_member { GoodbyeReason::KEY_RETIRED } else { GoodbyeReason::OPERATOR };
        self.refusal(peer).map(|_| reason)
    }
}
