//! Computes the protocol's MACs and keys directly with BLAKE3, independently of the code under test.
//!
//! With the cluster secret, a [`Forge`] models an insider that deliberately breaks the protocol. With any
//! other secret, it models an outside attacker.

use replink_frame::{Challenge, ControlFrame, Finish, GenericHeader, Hello, KeyId};
use replink_handshake::ChannelBinding;

/// The direction byte in a MAC input (`dir` in section 3 of the protocol).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dir {
    /// The dialer's MAC.
    Dialer = 1,
    /// The acceptor's MAC.
    Acceptor = 2,
}

/// Holds a secret and signs arbitrary frames with it, valid or not.
#[derive(Clone, Copy, Debug)]
pub struct Forge<'a> {
    /// The application name, used for domain separation.
    pub app: &'a str,
    /// The secret.
    pub secret: &'a [u8],
    /// The channel binding that the MACs cover.
    pub binding: ChannelBinding,
}

impl<'a> Forge<'a> {
    /// Creates a forge for `secret`, with the default app and no channel binding.
    pub fn new(secret: &'a [u8]) -> Self {
        Self { app: "replink", secret, binding: ChannelBinding::None }
    }

    /// Derives the MAC key for `version` 1 or 2 (H-4, H-5).
    pub fn mac_key(&self, version: u8) -> [u8; 32] {
        self.derive(&format!(" replica-auth v{version} psk->mac-key"), &[self.secret])
    }

    /// Derives the key id (H-5).
    pub fn key_id(&self) -> KeyId {
        let id = self.derive(" replica-auth v2 psk->key-id", &[self.secret]);
        KeyId(id[..8].try_into().unwrap())
    }

    /// Computes the version 1 MAC over the ids and nonces of these frames (H-4).
    pub fn mac_v1(&self, hello: &Hello, challenge: &Challenge, dir: Dir) -> [u8; 32] {
        keyed(
            &self.mac_key(1),
            &[
                self.app.as_bytes(),
                b" replica-auth v1",
                &hello.cluster().0,
                &[hello.sender().0, challenge.sender().0],
                &hello.fields().nonce,
                &challenge.fields().nonce,
                &self.bound(),
                &[dir as u8],
            ],
        )
    }

    /// Computes the acceptor's version 2 MAC (H-5).
    pub fn mac_a(&self, hello: &[u8; 256], challenge: &Challenge) -> [u8; 32] {
        self.mac_v2(Dir::Acceptor, &[hello, challenge.without_mac().bytes()])
    }

    /// Computes the dialer's version 2 MAC (H-5).
    pub fn mac_d(&self, hello: &[u8; 256], challenge: &Challenge, finish: &Finish) -> [u8; 32] {
        self.mac_v2(Dir::Dialer, &[hello, challenge.bytes(), finish.without_mac().bytes()])
    }

    /// Computes a version 2 MAC over arbitrary frames.
    pub fn mac_v2(&self, dir: Dir, frames: &[&[u8; 256]]) -> [u8; 32] {
        let frames: Vec<u8> = frames.iter().copied().flatten().copied().collect();
        let parts: [&[u8]; 5] =
            [self.app.as_bytes(), b" replica-auth v2", &[dir as u8], &frames, &self.bound()];
        keyed(&self.mac_key(2), &parts)
    }

    /// Computes the tag for the link `name` in the handshake of `challenge`.
    pub fn predecessor_tag(&self, dir: Dir, challenge: &Challenge, name: &[u8; 32]) -> [u8; 32] {
        let label = format!("{} replica-auth v2 predecessor", self.app);
        keyed(&self.mac_key(2), &[label.as_bytes(), &[dir as u8], &challenge.fields().nonce, name])
    }

    /// Replaces the challenge's MAC with a valid one.
    pub fn sign_challenge(&self, hello: &[u8; 256], mut challenge: Challenge) -> Challenge {
        challenge.fields_mut().mac = self.mac_a(hello, &challenge);
        challenge
    }

    /// Replaces the finish's MAC with a valid one.
    pub fn sign_finish(&self, hello: &[u8; 256], challenge: &Challenge, mut finish: Finish) -> Finish {
        finish.fields_mut().mac = self.mac_d(hello, challenge, &finish);
        finish
    }

    /// Derives the session key of a handshake without forward secrecy (K-4).
    pub fn session(&self, hello: &Hello, challenge: &Challenge, finish: &Finish) -> [u8; 32] {
        let frames = [*hello.bytes(), *challenge.bytes(), *finish.bytes()].concat();
        self.derive(" replica-auth v2 session", &[&self.mac_key(2), &frames, &self.bound(), &[0; 32]])
    }

    fn derive(&self, purpose: &str, parts: &[&[u8]]) -> [u8; 32] {
        blake3::derive_key(&format!("{}{purpose}", self.app), &parts.concat())
    }

    /// Encodes the channel binding as `mode || exporter`.
    fn bound(&self) -> [u8; 33] {
        let mut bound = [0; 33];
        if let ChannelBinding::TlsExporter(exporter) = self.binding {
            bound[0] = 1;
            bound[1..].copy_from_slice(&exporter);
        }
        bound
    }
}

/// Derives a subkey from a session key (K-5).
pub fn subkey(session: &[u8; 32], label: &str) -> [u8; 32] {
    keyed(session, &[label.as_bytes()])
}

/// Gives a control frame a valid MAC under `key`, whatever its other fields hold (section 4).
pub fn sign_control(key: &[u8; 32], mut frame: ControlFrame) -> GenericHeader {
    frame.fields_mut().mac = [0; 32];
    frame.fields_mut().mac = keyed(key, &[frame.header().bytes()]);
    *frame.header()
}

fn keyed(key: &[u8; 32], parts: &[&[u8]]) -> [u8; 32] {
    *blake3::keyed_hash(key, &parts.concat()).as_bytes()
}
