//! The two KEM records that follow the Finish if `POST_QUANTUM` is selected (K-6).
//!
//! The acceptor sends an ML-KEM key and the dialer a ciphertext, so the dialer still writes last and has its
//! link first. Both ends are authenticated by then. Neither gets a [`Session`] before the shared secret is
//! part of its key.
//!
//! ```text
//! dialer:    AwaitChallenge ──Finish──► AwaitKemKey ──ciphertext──► Authenticated
//! acceptor:  AwaitFinish ──key──► AwaitKemCiphertext ──► Verified
//! ```

use alloc::boxed::Box;
use core::fmt;

use replink_frame::{HEADER_SIZE, Status};

use crate::acceptor::Handshake;
use crate::agreement::Agreement;
use crate::hash::{derive_secret, keyed_secret};
use crate::kem::{CIPHERTEXT_LEN, KEY_LEN, KemSeed, PrivateKey};
use crate::key_bytes::{KeyBytes, with_kem_stack_wipe, with_stack_wipe};
use crate::{
    App, Authenticated, DialError, DialFailed, LinkName, Peer, RECORD_HEAD_LEN, RECORD_OVERHEAD,
    RecordOpener, RecordSealer, Rejected, Session, Verified,
};

/// The size of the acceptor's KEM record.
pub const KEM_KEY_RECORD_LEN: usize = KEY_LEN + RECORD_OVERHEAD;
/// The size of the dialer's KEM record.
pub const KEM_CIPHERTEXT_RECORD_LEN: usize = CIPHERTEXT_LEN + RECORD_OVERHEAD;

const TO_DIALER: &[u8] = b"kem acceptor->dialer";
const TO_ACCEPTOR: &[u8] = b"kem dialer->acceptor";

/// The dialer's state after a valid Challenge.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle both")]
pub enum AfterChallenge<L> {
    /// The link is up once the Finish is sent.
    Up(Authenticated<L>),
    /// The acceptor answers the Finish with a KEM record.
    Hybrid(AwaitKemKey<L>),
}

/// The acceptor's state after a valid Finish.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle both")]
pub enum AfterFinish<L> {
    /// The handshake is complete.
    Verified(Verified<L>),
    /// The dialer answers this KEM record with its own.
    Hybrid(AwaitKemCiphertext<L>, Box<[u8; KEM_KEY_RECORD_LEN]>),
}

/// The dialer's state after its Finish: waiting for the acceptor's KEM record, or for a late reject.
pub struct AwaitKemKey<L> {
    link: L,
    agreement: Agreement,
    predecessor: Option<LinkName>,
    /// The key of K-4, once it is computed.
    first: Option<KeyBytes>,
    seed: KemSeed,
}

impl<L> AwaitKemKey<L> {
    pub(crate) fn new(link: L, agreement: Agreement, predecessor: Option<LinkName>, seed: KemSeed) -> Self {
        Self { link, agreement, predecessor, first: None, seed }
    }

    /// Returns the link, so that the caller can send the Finish and read the answer.
    pub fn link_mut(&mut self) -> &mut L {
        &mut self.link
    }

    /// Runs X25519 now instead of in [`Self::receive`]. Call this once the Finish is sent, so that both ends
    /// compute at the same time.
    pub fn prepare(&mut self) {
        self.first = Some(self.take_first());
    }

    fn take_first(&mut self) -> KeyBytes {
        let first = self.first.take().or_else(|| with_stack_wipe(|| self.agreement.key()));
        first.expect("only version 2 has flags")
    }

    /// Returns whether `received` holds the acceptor's whole answer: a KEM record, or a late reject, which
    /// begins with four zeros ([H-9](crate::protocol#h-9)).
    pub fn is_complete(received: &[u8]) -> bool {
        let is_reject = received.starts_with(&[0; RECORD_HEAD_LEN]);
        received.len() >= if is_reject { HEADER_SIZE } else { KEM_KEY_RECORD_LEN }
    }

    /// Processes the acceptor's answer. Returns the link and the record that the caller must send before any
    /// frame.
    ///
    /// # Errors
    ///
    /// Returns [`DialError::Rejected`] for a late reject, and [`DialError::KemRecord`] for any other invalid
    /// answer.
    pub fn receive(
        mut self,
        answer: &[u8],
    ) -> Result<(Authenticated<L>, [u8; KEM_CIPHERTEXT_RECORD_LEN]), DialFailed<L>> {
        let first = self.take_first();
        let Self { link, agreement, predecessor, seed, .. } = self;
        with_kem_stack_wipe(|| {
            let (config, peer, verifier) = agreement.into_parts();
            let encapsulated =
                open(&first, TO_DIALER, answer).and_then(|key| Some((key, seed.encapsulate(&key)?)));
            let Some((key, (shared, ciphertext))) = encapsulated else {
                let reject = answer.first_chunk().and_then(|frame| verifier.verify(frame));
                return Err(DialFailed::silent(
                    link,
                    reject.map_or(DialError::KemRecord, DialError::Rejected),
                ));
            };
            let session = hybrid_key(&config.local.app, &first, &shared, &key, &ciphertext);
            let session = Session::new(&config.local, peer, Some(session), Some(verifier));
            Ok((
                Authenticated::new(link, session).continuing(predecessor),
                seal(&first, TO_ACCEPTOR, &ciphertext),
            ))
        })
    }
}

/// The acceptor's state after its KEM record: waiting for the dialer's.
pub struct AwaitKemCiphertext<L> {
    link: L,
    handshake: Handshake,
    peer: Peer,
    predecessor: Option<LinkName>,
    /// The key of K-4.
    first: KeyBytes,
    private: PrivateKey,
    key: Box<[u8; KEY_LEN]>,
}

impl<L> AwaitKemCiphertext<L> {
    /// Generates the key pair, and seals its public half. Call this inside [`with_stack_wipe`].
    pub(crate) fn begin(
        link: L,
        handshake: Handshake,
        peer: Peer,
        predecessor: Option<LinkName>,
        first: KeyBytes,
        seed: KemSeed,
    ) -> AfterFinish<L> {
        let (private, key) = with_kem_stack_wipe(|| seed.generate());
        let record = Box::new(seal(&first, TO_DIALER, &key));
        AfterFinish::Hybrid(
            Self { link, handshake, peer, predecessor, first, private, key: Box::new(key) },
            record,
        )
    }

    /// Returns the link, so that the caller can send and read the KEM records.
    pub fn link_mut(&mut self) -> &mut L {
        &mut self.link
    }

    /// Processes the dialer's KEM record.
    ///
    /// # Errors
    ///
    /// Returns the late reject to send if the record does not verify.
    pub fn receive(self, record: &[u8; KEM_CIPHERTEXT_RECORD_LEN]) -> Result<Verified<L>, Rejected<L>> {
        let Self { link, handshake, peer, predecessor, first, private, key } = self;
        with_kem_stack_wipe(|| {
            let Some(ciphertext) = open(&first, TO_ACCEPTOR, record) else {
                return Err(handshake.reject(link, &Status::MAC_MISMATCH.into()));
            };
            let local = handshake.local();
            let shared = private.decapsulate(&ciphertext);
            let session = hybrid_key(&local.app, &first, &shared, &key, &ciphertext);
            let session = Session::new(local, peer, Some(session), None);
            Ok(Verified::new(link, handshake, session, predecessor))
        })
    }

    pub(crate) fn refuse(self, status: Status) -> Rejected<L> {
        with_stack_wipe(|| self.handshake.reject(self.link, &status.into()))
    }
}

/// Derives the session key, which stays secret while either `first` or `shared` does (K-6).
fn hybrid_key(
    app: &App,
    first: &KeyBytes,
    shared: &KeyBytes,
    key: &[u8; KEY_LEN],
    ciphertext: &[u8; CIPHERTEXT_LEN],
) -> KeyBytes {
    derive_secret(app, " replica-auth v2 hybrid session", &[&first[..], &shared[..], key, ciphertext])
}

fn seal<const LEN: usize>(first: &KeyBytes, label: &[u8], plaintext: &[u8]) -> [u8; LEN] {
    let mut record = [0; LEN];
    let mut sealer = RecordSealer::new(keyed_secret(first, &[label]));
    sealer.seal([plaintext], &mut record).expect("record 0 has a number");
    record
}

fn open<const LEN: usize>(first: &KeyBytes, label: &[u8], record: &[u8]) -> Option<[u8; LEN]> {
    let (head, sealed) = record.split_first_chunk()?;
    let (ciphertext, tag) = sealed.split_last_chunk()?;
    let mut opener = RecordOpener::new(keyed_secret(first, &[label]));
    let mut plaintext = [0; LEN];
    let has_length = opener.ciphertext_len(*head) == Ok(LEN) && ciphertext.len() == LEN;
    (has_length && opener.open(ciphertext, tag, &mut plaintext).is_ok()).then_some(plaintext)
}

impl<L> fmt::Debug for AwaitKemKey<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AwaitKemKey").field("peer", self.agreement.peer()).finish_non_exhaustive()
    }
}

impl<L> fmt::Debug for AwaitKemCiphertext<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AwaitKemCiphertext").field("peer", &self.peer).finish_non_exhaustive()
    }
}
