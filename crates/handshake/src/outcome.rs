//! The result of a successful handshake.

use core::fmt;

use crate::agreement::Agreement;
use crate::{LinkName, Peer, Session};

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
    predecessor: Option<LinkName>,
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
        Self { link, session: session.into(), predecessor: None }
    }

    pub(crate) fn continuing(self, predecessor: Option<LinkName>) -> Self {
        Self { predecessor, ..self }
    }

    /// Returns the link that both ends have named, if this one is a named renewal
    /// ([R-2](crate::protocol#r-2)).
    pub fn predecessor(&self) -> Option<LinkName> {
        self.predecessor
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
