//! The BLAKE3 primitives of section 3: `derive`, `keyed`, and constant-time MAC comparison.
//!
//! These functions leave copies of keys on the stack. Call them inside
//! [`with_stack_wipe`](crate::key_bytes::with_stack_wipe).

use alloc::format;

use blake3::{Hash, Hasher};
use zeroize::Zeroize;

use crate::App;
use crate::key_bytes::KeyBytes;

/// A computed MAC. It can be checked against a received one, or written to an outgoing message.
///
/// It has no `==` and does not convert to bytes, so the only comparison is the constant-time one (H-3).
pub(crate) struct Mac(Hash);

impl Mac {
    /// Returns whether `received` is this MAC.
    pub(crate) fn matches(&self, received: &[u8; 32]) -> bool {
        // H-3: `blake3::Hash` compares in constant time.
        self.0 == Hash::from_bytes(*received)
    }

    /// Writes the MAC to its field in an outgoing message.
    pub(crate) fn write_to(self, field: &mut [u8; 32]) {
        *field = self.0.into();
    }
}

/// Computes `derive(app || purpose, parts…)`.
pub(crate) fn derive_secret(app: &App, purpose: &str, parts: &[&[u8]]) -> KeyBytes {
    finish_secret(&mut Hasher::new_derive_key(&format!("{app}{purpose}")), parts)
}

/// Computes `keyed(key, parts…)` for use as a key.
pub(crate) fn keyed_secret(key: &[u8; 32], parts: &[&[u8]]) -> KeyBytes {
    finish_secret(&mut Hasher::new_keyed(key), parts)
}

/// Computes `keyed(key, label)` into an existing key, without allocating.
pub(crate) fn keyed_in_place(key: &[u8; 32], label: &[u8], into: &mut KeyBytes) {
    let mut hash = finish(&mut Hasher::new_keyed(key), &[label]);
    into.replace(hash.as_bytes());
    hash.zeroize();
}

/// Computes `keyed(key, parts…)` for use as a MAC.
pub(crate) fn keyed_mac(key: &[u8; 32], parts: &[&[u8]]) -> Mac {
    finish_mac(&mut Hasher::new_keyed(key), parts)
}

/// Appends `parts` to a keyed hasher and returns the MAC.
pub(crate) fn finish_mac(hasher: &mut Hasher, parts: &[&[u8]]) -> Mac {
    Mac(finish(hasher, parts))
}

fn finish_secret(hasher: &mut Hasher, parts: &[&[u8]]) -> KeyBytes {
    let mut hash = finish(hasher, parts);
    let secret = KeyBytes::new(hash.as_bytes());
    hash.zeroize();
    secret
}

/// Takes the hasher by reference: it holds the key, and must stay on the part of the stack that is wiped.
pub(crate) fn finish(hasher: &mut Hasher, parts: &[&[u8]]) -> Hash {
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use core::ops::Deref;

    use static_assertions::assert_not_impl_any;

    use super::*;

    // H-3: each of these would allow a comparison that stops at the first wrong byte.
    assert_not_impl_any!(Mac: PartialEq, PartialEq<[u8; 32]>, Into<[u8; 32]>, AsRef<[u8]>, Deref);

    #[test]
    fn a_mac_matches_only_if_every_bit_does() {
        let compute = || keyed_mac(&[7; 32], &[b"message"]);
        let mut received = [0; 32];
        compute().write_to(&mut received);
        assert!(compute().matches(&received));
        for bit in 0..256 {
            let mut forged = received;
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(!compute().matches(&forged), "bit {bit}");
        }
    }
}
