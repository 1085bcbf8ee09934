//! The dialer's deferred session key computation.

use alloc::sync::Arc;

use replink_frame::{Challenge, Finish, Version};

use crate::key_bytes::{KeyBytes, with_stack_wipe};
use crate::late_reject::{LateRejectVerifier, RejectContext, VerifiedAcceptor};
use crate::mac::session_key;
use crate::peer::Peer;
use crate::{DialerConfig, EphemeralSecret, Key, Session};

/// The inputs to the dialer's session key, available once the Challenge is verified and the Finish is built.
///
/// The Finish does not depend on the X25519 shared secret. The dialer therefore sends it first, and both ends
/// compute the secret in parallel.
pub(crate) struct Agreement {
    pub(crate) config: Arc<DialerConfig>,
    pub(crate) peer: Peer,
    pub(crate) key: Arc<Key>,
    pub(crate) context: RejectContext,
    pub(crate) challenge: Challenge,
    pub(crate) finish: Finish,
    /// Set if forward secrecy was selected. The acceptor's share has then been checked for [low
    /// order](crate::randomness::has_low_order).
    pub(crate) secret: Option<EphemeralSecret>,
}

impl Agreement {
    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Computes the session keys (K-4).
    pub(crate) fn session(self) -> Session {
        with_stack_wipe(|| self.agree())
    }

    fn agree(self) -> Session {
        let Self { config, peer, key, mut context, challenge, finish, secret } = self;
        let theirs = challenge.fields();
        let session = (peer.version == Version::V2).then(|| {
            let shared =
                secret.map_or_else(|| KeyBytes::new(&[0; 32]), |secret| secret.agree(&theirs.ephemeral));
            let RejectContext { app, hello, binding, .. } = &context;
            session_key(app, &key, hello, &challenge, &finish, binding, &shared)
        });
        if peer.version == Version::V1 {
            context.key = None; // Version 1 rejects have no MAC (H-7), so do not keep a key that may be retired.
        }
        let acceptor = VerifiedAcceptor { replica: peer.replica, nonce: theirs.nonce };
        // H-9: the acceptor may still refuse the Finish.
        let late_reject = LateRejectVerifier::new(context, Some(acceptor));
        Session::new(&config.local, peer, session, Some(late_reject))
    }
}
