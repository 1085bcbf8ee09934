//! Keys, configurations and in-memory handshakes for tests. All values are deterministic, so failures
//! reproduce.

use std::sync::Arc;

use replink_frame::{Challenge, Finish, Flags, Hello, ReplicaId, Version};
use replink_handshake::{
    AcceptFailed, Acceptor, AcceptorConfig, AfterChallenge, AfterFinish, App, Authenticated, Availability,
    AwaitChallenge, AwaitFinish, AwaitKemCiphertext, AwaitKemKey, ChannelBinding, DialTarget, Dialer,
    DialerConfig, EphemeralSecret, FlagPolicy, Fresh, KemSeed, Key, KeyRing, Local, Nonce, PeerReject,
    Rejected, Secret, Verified, cluster_id,
};

/// The secret of every test cluster.
pub const SECRET: &[u8] = b"a-secret-for-tests-32-bytes-or-more";
/// Another cluster's secret.
pub const OTHER_SECRET: &[u8] = b"another-secret-which-is-as-long-as-it-must-be";

/// The flags of a link with every protection, which is the default.
pub const HYBRID: Flags = Flags(Flags::SEALED.0 | Flags::EPHEMERAL.0 | Flags::POST_QUANTUM.0);

/// Derives the key of `secret` for the default app.
pub fn key(secret: &[u8]) -> Key {
    Key::derive(&App::default(), &Secret::new(secret.to_vec()).unwrap())
}

/// Builds a key ring that offers the first secret and also accepts the others.
pub fn ring(secrets: &[&[u8]]) -> Arc<KeyRing> {
    let (first, rest) = secrets.split_first().unwrap();
    Arc::new(KeyRing::new(key(first), rest.iter().map(|secret| key(secret))))
}

/// Returns the identity of `replica` in the cluster `orders`.
pub fn local(replica: u8) -> Local {
    Local::new(App::default(), cluster_id("orders"), ReplicaId(replica))
        .release(1)
        .incarnation(0x1000 + u64::from(replica))
}

/// Builds a deterministic nonce and ephemeral secret from `seed`.
pub fn fresh(seed: u8) -> Fresh {
    Fresh::new(Nonce::new([seed.max(1); 32]).unwrap(), EphemeralSecret::new([seed.wrapping_add(100); 32]))
}

/// Like [`fresh`], with randomness for ML-KEM: the 64 bytes that count up from `seed`.
pub fn fresh_with_kem(seed: u8) -> Fresh {
    fresh(seed).with_kem(KemSeed::new(&std::array::from_fn(|at| seed + u8::try_from(at).unwrap())))
}

/// Returns a version 2 dialer configuration for `replica`, without flags.
pub fn dialer_config(replica: u8) -> DialerConfig {
    DialerConfig::new(local(replica), ring(&[SECRET]))
}

/// Returns an acceptor configuration for `replica` in a cluster of three. It accepts only version 2.
pub fn acceptor_config(replica: u8) -> AcceptorConfig {
    AcceptorConfig::new(local(replica), ring(&[SECRET]), (0..3).map(ReplicaId).collect())
}

/// Returns a policy that supports `flags` and requires none.
pub fn supports(flags: Flags) -> FlagPolicy {
    FlagPolicy::new(flags, Flags::NONE)
}

/// The inputs of both sides of a handshake in which replica 0 dials replica 2.
#[derive(Clone, Debug)]
pub struct Sides {
    /// Replica 0.
    pub dialer: DialerConfig,
    /// Replica 2.
    pub acceptor: AcceptorConfig,
    /// The dialer's channel binding.
    pub dialer_binding: ChannelBinding,
    /// The acceptor's channel binding.
    pub acceptor_binding: ChannelBinding,
}

impl Sides {
    /// Creates two sides that use `version`, without flags or channel binding. The acceptor refuses lower
    /// versions.
    pub fn new(version: Version) -> Self {
        let mut sides = Self {
            dialer: dialer_config(0),
            acceptor: acceptor_config(2),
            dialer_binding: ChannelBinding::None,
            acceptor_binding: ChannelBinding::None,
        };
        sides.dialer.version = version;
        sides.acceptor.min_version = version;
        sides
    }

    /// Creates two version 2 sides that support `flags` but do not require them.
    pub fn with_flags(flags: Flags) -> Self {
        let mut sides = Self::new(Version::V2);
        sides.dialer.flags = supports(flags);
        sides.acceptor.flags = supports(flags);
        sides
    }

    /// Starts the dialer with `fresh(1)`, and returns its state and its Hello.
    pub fn dial(&self) -> (AwaitChallenge<()>, Hello) {
        self.dial_with(fresh(1))
    }

    /// Starts the dialer with the given nonce and ephemeral secret.
    pub fn dial_with(&self, fresh: Fresh) -> (AwaitChallenge<()>, Hello) {
        let target = DialTarget::new(self.acceptor.local.replica).hybrid();
        Dialer::new(self.dialer.clone()).begin((), target, self.dialer_binding, fresh).unwrap()
    }

    /// Passes `hello` to a new acceptor with `fresh(2)`, and returns its state and its Challenge.
    ///
    /// # Errors
    ///
    /// [`Rejected`] if the acceptor refuses the frame.
    pub fn answer(&self, hello: &[u8; 256]) -> Result<(AwaitFinish<()>, Challenge), Box<Rejected<()>>> {
        self.answer_with(hello, Availability::Open, fresh(2))
    }

    /// Like [`Self::answer`], with the given availability and random values.
    ///
    /// # Errors
    ///
    /// [`Rejected`] if the acceptor refuses the frame.
    pub fn answer_with(
        &self,
        hello: &[u8; 256],
        availability: Availability,
        fresh: Fresh,
    ) -> Result<(AwaitFinish<()>, Challenge), Box<Rejected<()>>> {
        let waiting = Acceptor::new(self.acceptor.clone()).begin((), self.acceptor_binding).hybrid();
        waiting.receive(hello, availability, fresh).map_err(Box::new)
    }

    /// Runs the three frames of a handshake between sides that support [`HYBRID`].
    pub fn up_to_kem(&self) -> KemStates {
        let (dialing, hello) = self.dial_with(fresh_with_kem(1));
        let (accepting, challenge) =
            self.answer_with(hello.bytes(), Availability::Open, fresh_with_kem(2)).unwrap();
        let (dialing, finish) = dialing.advance(challenge.bytes()).unwrap();
        match (dialing, accepting.advance(finish.bytes()).unwrap()) {
            (AfterChallenge::Hybrid(dialing), AfterFinish::Hybrid(accepting, _)) => {
                KemStates { dialing, accepting }
            }
            ends => panic!("ML-KEM was not selected: {ends:?}"),
        }
    }

    /// Runs the whole handshake, which must succeed.
    pub fn run(&self) -> Run {
        let (waiting, hello) = self.dial();
        let (accepting, challenge) = self.answer(hello.bytes()).unwrap();
        let (dialed, finish) = waiting.receive(challenge.bytes()).unwrap();
        let verified = accepting.receive(finish.bytes()).unwrap();
        Run { hello, challenge, finish, dialed, verified }
    }
}

/// Both ends of a handshake, each waiting for the other's KEM record.
#[derive(Debug)]
pub struct KemStates {
    /// Replica 0.
    pub dialing: AwaitKemKey<()>,
    /// Replica 2.
    pub accepting: AwaitKemCiphertext<()>,
}

/// The frames and final states of a successful handshake. The acceptor has yet to admit or refuse the dialer.
#[derive(Debug)]
#[allow(missing_docs, reason = "the names come from the protocol")]
pub struct Run {
    pub hello: Hello,
    pub challenge: Challenge,
    pub finish: Finish,
    pub dialed: Authenticated<()>,
    pub verified: Verified<()>,
}

/// Runs a handshake in memory, and returns the dialer's and the acceptor's authenticated ends.
pub fn handshake(dialer: DialerConfig, acceptor: AcceptorConfig) -> (Authenticated<()>, Authenticated<()>) {
    let bare = ChannelBinding::None;
    let run = Sides { dialer, acceptor, dialer_binding: bare, acceptor_binding: bare }.run();
    (run.dialed, run.verified.admit())
}

/// Unwraps a failure in which the acceptor rejected the dialer.
///
/// # Panics
///
/// If the dialer rejected the acceptor instead (D-12).
pub fn rejected<L>(failed: impl Into<AcceptFailed<L>>) -> Rejected<L> {
    match failed.into() {
        AcceptFailed::Rejected(rejected) => rejected,
        AcceptFailed::RejectedByPeer { reject, .. } => panic!("{reject}"),
    }
}

/// Unwraps a failure in which the dialer rejected the acceptor (D-12).
///
/// # Panics
///
/// If the handshake succeeded, or the acceptor rejected the dialer instead.
pub fn rejected_by_peer<T>(received: Result<T, AcceptFailed<()>>) -> PeerReject {
    match received.map(drop).unwrap_err() {
        AcceptFailed::RejectedByPeer { reject, .. } => reject,
        AcceptFailed::Rejected(rejected) => panic!("{}", rejected.rejection()),
    }
}

/// Has the dialer check whether `frame`, the first after the handshake, is a late reject (H-9).
pub fn late_reject(dialed: Authenticated<()>, frame: &[u8; 256]) -> Option<PeerReject> {
    dialed.into_parts().1.split().0.into_parts().0.late_reject(frame)
}
