//! The keys derived from a pre-shared secret.

use core::fmt;

use replink_frame::KeyId;

use crate::hash::{derive_secret, keyed_secret};
use crate::key_bytes::{KeyBytes, with_stack_wipe};
use crate::secret::Pair;
use crate::{App, Secret};

/// The keys derived from one secret: MAC keys for both protocol versions and for hand-offs, and a public id.
///
/// The secret itself is not kept. A `Key` is wiped on drop and is not `Clone`. `Debug` shows only the id.
pub struct Key {
    id: KeyId,
    pair: Option<Pair>,
    v1: KeyBytes,
    v2: KeyBytes,
    hand_off: KeyBytes,
    embedder: KeyBytes,
}

impl Key {
    /// Derives the keys for [H-4](crate::protocol#h-4), [H-5](crate::protocol#h-5) and tickets, with `app` as
    /// the domain.
    pub fn derive(app: &App, secret: &Secret) -> Self {
        let derive = |purpose| derive_secret(app, purpose, &[secret.bytes()]);
        with_stack_wipe(|| {
            let id = derive(" replica-auth v2 psk->key-id");
            Self {
                pair: secret.pair(),
                id: KeyId(core::array::from_fn(|index| id[index])),
                v1: derive(" replica-auth v1 psk->mac-key"),
                v2: derive(" replica-auth v2 psk->mac-key"),
                hand_off: derive(" replica-auth v2 psk->hand-off-key"),
                embedder: derive(" replica-auth v2 psk->embedder-key"),
            }
        })
    }

    /// Returns the public id of this key ([H-5](crate::protocol#h-5)).
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Derives an application key for `label`, for example for data at rest or for tokens between replicas.
    ///
    /// Every replica that holds the secret derives the same key. It reveals nothing about the secret, other
    /// labels or any link's keys. It changes when the secret is rotated, so store [`Key::id`] with the data
    /// that it protects.
    ///
    /// ```
    /// use replink_handshake::{App, Key, Secret};
    ///
    /// # let bytes_from_a_private_file = vec![7; 32];
    /// let secret = Secret::new(bytes_from_a_private_file)?;
    /// let key = Key::derive(&App::default(), &secret);
    /// let snapshots = key.subkey("snapshots");
    /// assert_ne!(snapshots.bytes(), key.subkey("tokens").bytes());
    /// # Ok::<(), replink_handshake::SecretTooShort>(())
    /// ```
    ///
    /// The result is `keyed(derive(app || " replica-auth v2 psk->embedder-key", secret), label)`. With a pair
    /// secret, only those two replicas can derive it.
    pub fn subkey(&self, label: &str) -> ExportedKey {
        ExportedKey::new(with_stack_wipe(|| keyed_secret(&self.embedder, &[label.as_bytes()])))
    }

    /// Returns whether this key may authenticate `pair`. A pair key is valid only for its own pair (K-3).
    pub(crate) fn is_valid_for(&self, pair: Pair) -> bool {
        self.pair.is_none_or(|own| own == pair)
    }

    /// Returns whether this key is restricted to one pair of replicas.
    pub(crate) fn is_pair_key(&self) -> bool {
        self.pair.is_some()
    }

    /// Returns whether this key is valid for every pair that `other` is valid for.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.pair.is_none() || self.pair == other.pair
    }

    pub(crate) fn v1(&self) -> &[u8; 32] {
        &self.v1
    }

    pub(crate) fn v2(&self) -> &[u8; 32] {
        &self.v2
    }

    /// Returns the MAC key for tickets. It is never used between replicas.
    pub(crate) fn hand_off(&self) -> &[u8; 32] {
        &self.hand_off
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({}, redacted)", self.id)
    }
}

/// A 32-byte key for the embedder's own use ([K-5](crate::protocol#k-5), `export`). It is wiped on drop and
/// redacted in `Debug`.
pub struct ExportedKey(KeyBytes);

impl ExportedKey {
    pub(crate) fn new(key: KeyBytes) -> Self {
        Self(key)
    }

    /// Returns the key bytes.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for ExportedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExportedKey(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Embedders protect stored data with subkeys, so the derivation must never change. The expected value
    /// comes from the independent implementation in `tests/protocol/interop`.
    #[test]
    fn subkey_derivation_is_stable() {
        let secret = Secret::new(Vec::from(*b"use a file, and 32 bytes or more")).unwrap();
        let expected = [
            0xa2, 0xd7, 0x33, 0xb9, 0x05, 0xcc, 0xaf, 0x6c, 0x42, 0xbc, 0x72, 0xc2, 0x60, 0x01, 0xa6, 0x74,
            0x37, 0x1e, 0x91, 0xa7, 0xc6, 0xd5, 0x1d, 0xf3, 0x99, 0xf1, 0xec, 0xa9, 0xae, 0x4a, 0x54, 0xff,
        ];
        assert_eq!(Key::derive(&App::default(), &secret).subkey("snapshots").bytes(), &expected);
    }
}
