//! Rejects received from the peer, and their verification on the dialer's side.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;

use replink_frame::{Challenge, Hello, ReplicaId, Status, Version};

use crate::mac::acceptor_v2;
use crate::{App, ChannelBinding, Key};

/// A reject received from the peer.
///
/// An acceptor sends one instead of its Challenge, or after the Finish (a *late* reject,
/// [H-9](crate::protocol#h-9)). A dialer sends one instead of its Finish ([D-12](crate::protocol#d-12)).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerReject {
    /// The reason for the reject.
    pub status: Status,
    /// How long to wait before retrying, in milliseconds; 0 if the peer gave no delay.
    pub retry_after_ms: u32,
    /// Whether the reject carried a valid MAC ([H-7](crate::protocol#h-7)). Without one it is only a hint,
    /// because anyone on the network path could have sent it.
    pub authenticated: bool,
    /// The sender that the reject names.
    pub from: ReplicaId,
}

impl PeerReject {
    /// Creates a reject. Useful in tests of code that handles rejects.
    pub fn new(from: ReplicaId, status: Status, retry_after_ms: u32, authenticated: bool) -> Self {
        Self { status, retry_after_ms, authenticated, from }
    }
}

impl fmt::Display for PeerReject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let proof = if self.authenticated { "authenticated" } else { "a hint, not authenticated" };
        write!(f, "replica {} rejected us with {}, {proof}: ", self.from, self.status)?;
        match (self.status, self.authenticated) {
            (Status::POLICY_MISMATCH, true) => f.write_str(
                "it requires a feature that this end does not offer; compare cluster.link.sealed, \
                 cluster.link.forward_secrecy, cluster.link.post_quantum and cluster.link.lanes on both \
                 ends; if they agree, it sent an introduction, which this end answers only after follow_log",
            )?,
            // An acceptor with authentication disabled has no key for a MAC (H-12).
            (Status::POLICY_MISMATCH, false) => {
                f.write_str(
                    "most likely cluster.auth.enabled is false there, and not here; compare it on both ends, and inside \
                     TLS, check that both bind the handshake to the same session",
                )?;
            }
            (status, _) => f.write_str(status.advice())?,
        }
        match self.retry_after_ms {
            0 => Ok(()),
            ms => write!(f, "; it asks for a retry in {ms} ms"),
        }
    }
}

/// Verifies a late reject on an established link.
pub(crate) struct LateRejectVerifier(Box<Established>);

struct Established {
    context: RejectContext,
    acceptor: Option<VerifiedAcceptor>,
}

/// The acceptor's id and nonce, from its verified Challenge.
pub(crate) struct VerifiedAcceptor {
    pub(crate) replica: ReplicaId,
    pub(crate) nonce: [u8; 32],
}

/// The inputs needed to verify the MAC of an acceptor's reject.
pub(crate) struct RejectContext {
    pub(crate) app: App,
    /// `None` if authentication is disabled, in which case no reject is authenticated.
    pub(crate) key: Option<Arc<Key>>,
    pub(crate) hello: Hello,
    pub(crate) binding: ChannelBinding,
}

impl RejectContext {
    /// Reads `challenge` as a reject; `None` if its status is ok.
    pub(crate) fn read(&self, challenge: &Challenge) -> Option<PeerReject> {
        let fields = challenge.fields();
        if fields.status.is_ok() {
            return None;
        }
        // H-7: a version 1 reject is never authenticated. A version 2 reject without a nonce comes from an
        // acceptor that does not hold the key. D-5: a reject whose MAC fails is only a hint.
        let authenticated = challenge.version() == Version::V2
            && fields.nonce != [0; 32]
            && self.key.as_ref().is_some_and(|key| {
                acceptor_v2(&self.app, key, self.hello.bytes(), challenge, &self.binding).matches(&fields.mac)
            });
        let retry_after_ms = fields.retry_after_ms.get();
        Some(PeerReject::new(challenge.sender(), fields.status, retry_after_ms, authenticated))
    }
}

impl LateRejectVerifier {
    /// `acceptor` is `None` if authentication is disabled.
    pub(crate) fn new(context: RejectContext, acceptor: Option<VerifiedAcceptor>) -> Self {
        Self(Box::new(Established { context, acceptor }))
    }

    /// H-9: returns the reject if `frame` is a Challenge of the link's version with a nonzero status. On a
    /// version 2 link its MAC must verify.
    pub(crate) fn verify(&self, frame: &[u8; 256]) -> Option<PeerReject> {
        let Established { context, acceptor } = &*self.0;
        let challenge = Challenge::parse(frame).ok()?;
        if challenge.version() != context.hello.version() {
            return None;
        }
        let mut reject = context.read(&challenge)?;
        if let Some(acceptor) = acceptor {
            if challenge.cluster() != context.hello.cluster() || challenge.sender() != acceptor.replica {
                // F-3: it must name this cluster, and the acceptor that has authenticated.
                return None;
            }
            // D-7: a reject of our Finish repeats the nonce of our Challenge. A different nonce means that
            // the acceptor answered a replay of our Hello on another connection.
            reject.authenticated &= challenge.fields().nonce == acceptor.nonce;
            if challenge.version() == Version::V2 && !reject.authenticated {
                return None; // H-9: this acceptor holds the key, so its rejects have a valid MAC.
            }
        }
        Some(reject)
    }
}
