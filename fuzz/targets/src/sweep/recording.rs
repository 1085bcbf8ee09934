//! The genuine handshakes that the attacker of a sweep has recorded.

use super::{PAIRWISE, Sweep, THIRD, TLS};
use crate::mac::Keys;
use crate::node::{Knobs, Randomness, Role};
use crate::wire::Frame;

/// The statuses of the recorded rejects.
const MAC_MISMATCH: u8 = 5;
const POLICY_MISMATCH: u8 = 13;

/// A genuine frame, and its description for the report of a failure.
#[derive(Clone, Copy)]
pub(super) struct Recorded {
    pub frame: Frame,
    pub kind: &'static str,
    pub origin: &'static str,
}

/// Everything that determines the frames of a handshake between two genuine nodes.
#[derive(Clone, Copy)]
pub(super) struct Handshake {
    pub dialer: Knobs,
    pub acceptor: Knobs,
    pub dialer_randomness: Randomness,
    pub acceptor_randomness: Randomness,
    pub key: Keys,
    pub v2: bool,
    pub lane: u16,
}

impl Handshake {
    /// Returns the handshake that the attacker interferes with.
    pub fn new(sweep: &Sweep) -> Self {
        let Sweep { dialer, acceptor, lane } = *sweep;
        Self {
            dialer,
            acceptor,
            dialer_randomness: Randomness::new(Role::Dialer, 0),
            acceptor_randomness: Randomness::new(Role::Acceptor, 0),
            key: dialer.serving(acceptor.replica).next().expect("a key for the pair"),
            v2: !dialer.v1(),
            lane,
        }
    }

    /// Returns the handshake that the same Hello began on another connection.
    pub fn with_same_hello(&self) -> Self {
        Self { acceptor_randomness: Randomness::new(Role::Acceptor, 1), ..*self }
    }

    /// Returns a handshake between the same nodes that has no nonce in common with this one.
    pub fn earlier(&self) -> Self {
        Self {
            dialer_randomness: Randomness::new(Role::Dialer, 2),
            acceptor_randomness: Randomness::new(Role::Acceptor, 2),
            ..*self
        }
    }

    pub fn hello(&self) -> Frame {
        self.dialer.hello(self.v2, &self.key, self.lane, &self.dialer_randomness)
    }

    pub fn challenge(&self) -> Frame {
        self.acceptor.challenge(&self.hello(), &self.key, &self.acceptor_randomness)
    }

    pub fn finish(&self) -> Frame {
        self.dialer.finish(&self.hello(), &self.challenge(), &self.key)
    }

    pub fn acceptor_reject(&self) -> Frame {
        self.acceptor.reject(
            &self.hello(),
            MAC_MISMATCH.into(),
            Some(self.key),
            self.acceptor_randomness.nonce,
        )
    }

    pub fn dialer_reject(&self) -> Frame {
        self.dialer.dialer_reject(&self.hello(), &self.challenge(), &self.key, POLICY_MISMATCH)
    }

    /// Returns every frame that either end may send in this handshake.
    pub fn frames(&self, origin: &'static str) -> Vec<Recorded> {
        let mut frames = Vec::new();
        let mut record = |kind, frame| frames.push(Recorded { frame, kind, origin });
        record("Hello", self.hello());
        record("challenge", self.challenge());
        record("Finish", self.finish());
        record("acceptor's reject", self.acceptor_reject());
        if self.v2 {
            record("dialer's reject", self.dialer_reject());
        }
        frames
    }

    /// Returns the frames of this handshake and of the related ones.
    pub fn recording(&self) -> Vec<Recorded> {
        self.related().iter().flat_map(|(origin, handshake)| handshake.frames(origin)).collect()
    }

    /// Lists the recorded handshakes. Most have the nonces of this one, as if the attacker had relayed them,
    /// so that a single missing check lets their MACs pass. That includes handshakes that a correct node
    /// refuses.
    fn related(&self) -> Vec<(&'static str, Self)> {
        let Self { dialer, acceptor, .. } = *self;
        let between = |dialer, acceptor| Self { dialer, acceptor, ..*self };
        let toggle_tls = |node: Knobs| Knobs { switches: node.switches ^ TLS, ..node };
        let third = Knobs { replica: THIRD, incarnation: 3, ..dialer };
        let mirrored = Self {
            dialer_randomness: self.acceptor_randomness,
            acceptor_randomness: self.dialer_randomness,
            ..between(acceptor, dialer)
        };
        let mut related = vec![
            ("this handshake", *self),
            ("a handshake with the same Hello", self.with_same_hello()),
            ("an earlier handshake", self.earlier()),
            ("the opposite direction", between(acceptor, dialer)),
            ("the opposite direction, with the nonces swapped", mirrored),
            ("the dialer's handshake with itself", between(dialer, dialer)),
            ("the acceptor's handshake with itself", between(acceptor, acceptor)),
            ("a handshake with another dialer", between(third, acceptor)),
            ("a handshake with another acceptor", between(dialer, third)),
            ("another channel binding", between(toggle_tls(dialer), toggle_tls(acceptor))),
            ("the other version", Self { v2: !self.v2, ..*self }),
            ("another lane", Self { lane: !self.lane, ..*self }),
        ];
        if let Some(key) = dialer.serving(acceptor.replica).nth(1) {
            related.push(("an earlier handshake with the second key", Self { key, ..self.earlier() }));
        }
        if dialer.keys & PAIRWISE != 0 {
            for node in [dialer, acceptor] {
                let key = node.serving(THIRD).next().expect("a key for the pair");
                related.push(("a handshake with another pair's key", Self { key, ..*self }));
            }
        }
        related
    }
}
