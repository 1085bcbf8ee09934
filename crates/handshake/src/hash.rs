//! The BLAKE3 primitives of section 3: `derive`, `keyed`, and constant-time MAC comparison.
//!
//! These functions leave copies of keys on the stack. Call them inside
//! [`with_stack_wipe`](crate::key_bytes::with_stack_wipe).

use alloc::format;

use blake3::{Hash, Hasher};
use zeroize::Zeroize;

use crate::App;
use crate::key_bytes::KeyBytes;

/// A computed MAC, which is compared in constant time (H-3).
pub(crate) struct Mac(Hash);

impl Mac {
    pub(crate) fn matches(&self, received: &[u8; 32]) -> bool {
        // H-3: `blake3::Hash` compares in constant time.
        self.0 == Hash::from_bytes(*received)
    }

    pub(crate) fn into_bytes(self) -> [u8; 32] {
        self.0.into()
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
