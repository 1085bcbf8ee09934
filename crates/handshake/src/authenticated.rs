//! The result of a successful handshake.

use core::fmt;

use replink_frame::{Flags, KeyId, ReplicaId, Version};

use crate::Session;
use crate::agreement::Agreement;

/// A link `L` whose peer has shown that it holds the cluster's key.
///
/// Only the last step of a handshake creates this type; it cannot be constructed, cloned or converted. It is
/// the only source of a new [`Session`], and the frame codecs require a session.
///
/// If the configuration disables authentication ([H-12](crate::protocol#h-12)), [`crate::disabled`] creates
/// one from the Hello alone, and [`Peer::authentication`] is [`Disabled`](crate::Authentication::Disabled).
pub struct Authenticated<L> {
    link: L,
    session: LazySession,
}

/// A session whose keys may not be computed yet.
#[expect(clippy::large_enum_variant, reason = "short-lived: it exists only while the Finish is sent")]
pub(crate) enum LazySession {
    Ready(Session),
    /// The dialer defers the computation to [`Authenticated::into_parts`].
    Deferred(Agreement),
}

impl<L> Authenticated<L> {
    pub(crate) fn new(link: L, session: impl Into<LazySession>) -> Self {
        Self { link, session: session.into() }
    }

    /// Returns the peer and the negotiated parameters.
    pub fn peer(&self) -> &Peer {
        match &self.session {
            LazySession::Ready(session) => session.peer(),
            LazySession::Deferred(agreement) => agreement.peer(),
        }
    }

    /// Returns the link.
    pub fn link(&self) -> &L {
        &self.link
    }

    /// Returns the link, so that the caller can send the last handshake frame.
    pub fn link_mut(&mut self) -> &mut L {
        &mut self.link
    }

    /// Returns the link and its session.
    ///
    /// A dialer should send its Finish first. With forward secrecy this call computes the keys, which takes
    /// about 40 µs and can overlap with the same computation on the acceptor.
    pub fn into_parts(self) -> (L, Session) {
        let session = match self.session {
            LazySession::Ready(session) => session,
            LazySession::Deferred(agreement) => agreement.session(),
        };
        (self.link, session)
    }
}

impl From<Session> for LazySession {
    fn from(session: Session) -> Self {
        Self::Ready(session)
    }
}

impl From<Agreement> for LazySession {
    fn from(agreement: Agreement) -> Self {
        Self::Deferred(agreement)
    }
}

impl<L> fmt::Debug for Authenticated<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticated").field("peer", self.peer()).finish_non_exhaustive()
    }
}

/// The local end's role in the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "a handshake has two ends")]
pub enum Side {
    /// This end connected. It has the lower replica id ([H-1](crate::protocol#h-1)).
    Dialer,
    /// This end accepted the connection.
    Acceptor,
}

/// How the peer was authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Authentication {
    /// The peer holds the pre-shared key with this id.
    PreSharedKey(KeyId),
    /// Authentication is disabled on both ends ([H-12](crate::protocol#h-12)).
    Disabled,
}

impl Authentication {
    /// Returns the id of the key that authenticated the peer, if any.
    pub fn key_id(self) -> Option<KeyId> {
        match self {
            Self::PreSharedKey(id) => Some(id),
            Self::Disabled => None,
        }
    }
}

/// The remote end of an established link, and the negotiated parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Peer {
    /// The peer's replica id.
    pub replica: ReplicaId,
    /// The *local* end's role in the handshake.
    pub side: Side,
    /// The handshake version of the link.
    pub version: Version,
    /// How the peer was authenticated.
    pub authentication: Authentication,
    /// The selected link features; none in version 1.
    pub flags: Flags,
    /// The peer's software release; 0 in version 1.
    pub release: u32,
    /// The random number that identifies the peer's process; 0 in version 1.
    pub incarnation: u64,
    /// The link's index among the parallel links to this peer; 0 in version 1.
    pub lane: u16,
}

impl Peer {
    /// Creates a peer on lane 0 with no features, for tests. Real values come from [`Authenticated::peer`].
    pub fn new(replica: ReplicaId, side: Side, version: Version, authentication: Authentication) -> Self {
        let flags = Flags::NONE;
        Self { replica, side, version, authentication, flags, release: 0, incarnation: 0, lane: 0 }
    }
}
