//! ML-KEM-768 (FIPS 203), the post-quantum half of a hybrid key agreement (K-6).
//!
//! These functions leave secrets on the stack. Call them inside
//! [`with_kem_stack_wipe`](crate::key_bytes::with_kem_stack_wipe).

use alloc::boxed::Box;
use core::fmt;

use ml_kem::kem::{Decapsulate, KeyExport};
use ml_kem::{DecapsulationKey, EncapsulationKey, MlKem768};
use zeroize::Zeroizing;

use crate::key_bytes::KeyBytes;

/// The size of an encapsulation key.
pub(crate) const KEY_LEN: usize = 1184;
/// The size of a ciphertext.
pub(crate) const CIPHERTEXT_LEN: usize = 1088;

/// The random bytes that one end needs for ML-KEM in one handshake. They are wiped on drop.
pub struct KemSeed(Box<Zeroizing<[u8; 64]>>);

impl KemSeed {
    /// Copies 64 random bytes. They must be independent of the X25519 private key, which a quantum computer
    /// can recover.
    pub fn new(bytes: &[u8; 64]) -> Self {
        let mut seed = Box::new(Zeroizing::new([0; 64]));
        seed.copy_from_slice(bytes);
        Self(seed)
    }

    /// Generates the acceptor's key pair.
    pub(crate) fn generate(self) -> (PrivateKey, [u8; KEY_LEN]) {
        let private = Box::new(DecapsulationKey::<MlKem768>::from_seed((**self.0).into()));
        let public = private.encapsulation_key().to_bytes().into();
        (PrivateKey(private), public)
    }

    /// Returns a shared secret and its ciphertext, or `None` if `key` fails the check of FIPS 203, section
    /// 7.2.
    pub(crate) fn encapsulate(self, key: &[u8; KEY_LEN]) -> Option<(KeyBytes, [u8; CIPHERTEXT_LEN])> {
        let key = EncapsulationKey::<MlKem768>::new(key.into()).ok()?;
        let message: &[u8; 32] = self.0.first_chunk().expect("a seed has 64 bytes");
        let (ciphertext, shared) = key.encapsulate_deterministic(message.into());
        Some((KeyBytes::new(&shared.into()), ciphertext.into()))
    }
}

impl fmt::Debug for KemSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KemSeed(redacted)")
    }
}

/// A decapsulation key for one handshake. It is wiped on drop.
pub(crate) struct PrivateKey(Box<DecapsulationKey<MlKem768>>);

impl PrivateKey {
    pub(crate) fn decapsulate(self, ciphertext: &[u8; CIPHERTEXT_LEN]) -> KeyBytes {
        KeyBytes::new(&self.0.decapsulate(ciphertext.into()).into())
    }
}
