//! The MACs and key derivations of the handshake (H-4, H-5, H-7, K-4) and of tickets.
//!
//! These functions leave copies of keys on the stack. Call them inside
//! [`with_stack_wipe`](crate::key_bytes::with_stack_wipe).

use blake3::Hasher;
use replink_frame::{Challenge, ClusterId, Finish, Hello, ReplicaId};

use crate::hash::{Mac, derive_secret, finish, finish_mac, keyed_mac};
use crate::key_bytes::KeyBytes;
use crate::{App, ChannelBinding, Key};

/// The end that computes a MAC: `dir` in section 3.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Dialer = 1,
    Acceptor = 2,
}

/// The inputs to a version 1 MAC, other than the direction (H-4).
pub(crate) struct TranscriptV1<'a> {
    pub(crate) app: &'a App,
    pub(crate) cluster: ClusterId,
    pub(crate) dialer: ReplicaId,
    pub(crate) acceptor: ReplicaId,
    pub(crate) dialer_nonce: &'a [u8; 32],
    pub(crate) acceptor_nonce: &'a [u8; 32],
    pub(crate) binding: &'a ChannelBinding,
}

impl TranscriptV1<'_> {
    /// Computes the MAC of H-4.
    pub(crate) fn mac(&self, key: &Key, direction: Direction) -> Mac {
        keyed_mac(
            key.v1(),
            &[
                self.app.as_str().as_bytes(),
                b" replica-auth v1",
                &self.cluster.0,
                &[self.dialer.0, self.acceptor.0],
                self.dialer_nonce,
                self.acceptor_nonce,
                &[self.binding.mode()],
                self.binding.exporter(),
                &[direction as u8],
            ],
        )
    }
}

/// Computes `mac_a` of H-5, for a Challenge or a reject (H-7). For a reject, `hello` may be malformed.
pub(crate) fn acceptor_v2(
    app: &App,
    key: &Key,
    hello: &[u8; 256],
    challenge: &Challenge,
    binding: &ChannelBinding,
) -> Mac {
    v2(app, key, Direction::Acceptor, &[hello, challenge.without_mac().bytes()], binding)
}

/// Computes `mac_d` of H-5.
pub(crate) fn dialer_v2(
    app: &App,
    key: &Key,
    hello: &Hello,
    challenge: &Challenge,
    finish: &Finish,
    binding: &ChannelBinding,
) -> Mac {
    let finish = finish.without_mac();
    v2(app, key, Direction::Dialer, &[hello.bytes(), challenge.bytes(), finish.bytes()], binding)
}

/// Computes `mac_d` of H-5 for a dialer's reject (D-12). It covers the command and status, so it never equals
/// the MAC of a Finish.
pub(crate) fn dialer_reject_v2(
    app: &App,
    key: &Key,
    hello: &Hello,
    challenge: &Challenge,
    reject: &Challenge,
    binding: &ChannelBinding,
) -> Mac {
    let reject = reject.without_mac();
    v2(app, key, Direction::Dialer, &[hello.bytes(), challenge.bytes(), reject.bytes()], binding)
}

/// Computes a version 2 MAC over `frames` (H-5).
fn v2(app: &App, key: &Key, direction: Direction, frames: &[&[u8; 256]], binding: &ChannelBinding) -> Mac {
    let mut hasher = Hasher::new_keyed(key.v2());
    hasher.update(app.as_str().as_bytes());
    hasher.update(b" replica-auth v2");
    hasher.update(&[direction as u8]);
    for frame in frames {
        hasher.update(&frame[..]);
    }
    finish_mac(&mut hasher, &[&[binding.mode()], binding.exporter()])
}

/// Derives the ticket MAC key for unauthenticated links. Anyone can compute it, so it detects mistakes but
/// not attacks.
pub(crate) fn disabled_hand_off_key(app: &App) -> KeyBytes {
    derive_secret(app, " replica-auth v2 hand-off disabled", &[])
}

/// Computes the MAC of a ticket. Variable-length inputs are length-prefixed or hashed, so the encoding is
/// unambiguous.
pub(crate) fn ticket_mac(
    app: &App,
    key: &[u8; 32],
    nonce: &[u8; 32],
    index: u64,
    socket: &[u8],
    state: &[u8],
    payload: &[&[u8]],
) -> Mac {
    let payload = finish(&mut Hasher::new(), payload);
    keyed_mac(
        key,
        &[
            app.as_str().as_bytes(),
            b" replica-auth v2 hand-off",
            nonce,
            &index.to_le_bytes(),
            &(socket.len() as u64).to_le_bytes(),
            socket,
            &(state.len() as u64).to_le_bytes(),
            state,
            payload.as_bytes(),
        ],
    )
}

/// Derives the session key (K-4). `shared` is the X25519 shared secret, or zeros without forward secrecy.
pub(crate) fn session_key(
    app: &App,
    key: &Key,
    hello: &Hello,
    challenge: &Challenge,
    finish: &Finish,
    binding: &ChannelBinding,
    shared: &[u8; 32],
) -> KeyBytes {
    derive_secret(
        app,
        " replica-auth v2 session",
        &[
            key.v2(),
            hello.bytes(),
            challenge.bytes(),
            finish.bytes(),
            &[binding.mode()],
            binding.exporter(),
            shared,
        ],
    )
}
