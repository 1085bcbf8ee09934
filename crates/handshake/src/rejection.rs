//! The ways in which a handshake fails on the acceptor's side.

use core::fmt;

use replink_frame::{Flags, HandshakeFrameError, ReplicaId, Status};

use crate::PeerReject;
use crate::policy::settings_of;

/// A handshake that the acceptor refused. The caller must send the reject frame and close the link.
#[must_use = "the reject frame must be sent to the peer"]
pub struct Rejected<L> {
    link: L,
    reply: [u8; 256],
    rejection: Rejection,
}

impl<L> Rejected<L> {
    pub(crate) fn new(link: L, reply: [u8; 256], rejection: Rejection) -> Self {
        Self { link, reply, rejection }
    }

    /// Returns the reason for the reject.
    pub fn rejection(&self) -> &Rejection {
        &self.rejection
    }

    /// Returns the link, the 256-byte reject to send before closing it, and the reason.
    pub fn into_parts(self) -> (L, [u8; 256], Rejection) {
        (self.link, self.reply, self.rejection)
    }
}

impl<L> fmt::Debug for Rejected<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rejected").field("rejection", &self.rejection).finish_non_exhaustive()
    }
}

/// A handshake that failed on the acceptor's side after the Challenge was sent.
#[must_use = "there may be a reject frame to send to the peer"]
#[expect(clippy::large_enum_variant, reason = "boxing the frame would allocate for an unauthenticated peer")]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every case, including any added later")]
pub enum AcceptFailed<L> {
    /// This end refused the Finish, and must send the late reject ([H-9](crate::protocol#h-9)).
    Rejected(Rejected<L>),
    /// The dialer refused the Challenge ([D-12](crate::protocol#d-12)). There is nothing to send.
    RejectedByPeer {
        /// The link to close.
        link: L,
        /// The dialer's reject.
        reject: PeerReject,
    },
}

impl<L> From<Rejected<L>> for AcceptFailed<L> {
    fn from(rejected: Rejected<L>) -> Self {
        Self::Rejected(rejected)
    }
}

impl<L> fmt::Debug for AcceptFailed<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(rejected) => rejected.fmt(f),
            Self::RejectedByPeer { reject, .. } => {
                f.debug_struct("RejectedByPeer").field("reject", reject).finish_non_exhaustive()
            }
        }
    }
}

/// The reason why this end rejected a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Rejection {
    /// The status. A version 1 peer may have been sent a less specific one (section 2.1).
    pub status: Status,
    /// The replica id that the peer claimed. It is unauthenticated, unless the status is one that only
    /// follows a verified Finish.
    pub claimed: Option<ReplicaId>,
    /// Whether the reject frame carries a MAC that the peer can verify ([H-7](crate::protocol#h-7)).
    pub authenticated: bool,
    /// The defect in the peer's frame, if it was malformed.
    pub frame_error: Option<HandshakeFrameError>,
    /// The required flags that the peer did not offer, if any.
    pub missing: Flags,
    /// Whether the Hello asked for an introduction ([I-1](crate::protocol#i-1)).
    pub(crate) is_introduction: bool,
}

impl Rejection {
    /// Returns whether the peer asked for an [introduction](crate::protocol#i-1), which this end does not
    /// answer. Any id may ask for one, so the status then says nothing about the peer's id or address.
    pub fn is_declined_introduction(&self) -> bool {
        self.is_introduction && matches!(self.status, Status::DIRECTIONAL_RULE | Status::NOT_ALLOWED)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_declined_introduction() {
            return f.write_str(
                "rejected a peer that asked for a roster or to join, which this replica does not answer",
            );
        }
        match self.claimed {
            Some(replica) => write!(f, "rejected a peer that claims to be replica {replica}: ")?,
            None => f.write_str("rejected a peer: ")?,
        }
        match self.frame_error {
            Some(error) => write!(f, "{}: {error}", self.status),
            None if self.missing != Flags::NONE => write!(
                f,
                "{}: it does not offer a required feature; compare {} on both ends",
                self.status,
                settings_of(self.missing)
            ),
            // The flags matched the settings with which the handshake began.
            None if self.status == Status::POLICY_MISMATCH && self.authenticated => write!(
                f,
                "{}: its lane is not configured here, or a reload during the handshake has required a feature that it lacks; \
                 if this repeats, compare cluster.link.lanes on both ends",
                self.status
            ),
            // An acceptor with authentication disabled has no key for a MAC (H-12).
            None if self.status == Status::POLICY_MISMATCH => write!(
                f,
                "{}: it authenticates, and cluster.auth.enabled is false here; compare it on both ends",
                self.status
            ),
            None => write!(f, "{}: {}", self.status, self.status.advice()),
        }
    }
}

impl core::error::Error for Rejection {}
