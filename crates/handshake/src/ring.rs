//! The set of keys that a node offers and accepts.

use alloc::sync::Arc;
use alloc::vec::Vec;

use replink_frame::{KeyId, ReplicaId};

use crate::Key;
use crate::hash::Mac;
use crate::secret::Pair;

/// The keys that a node holds ([K-2](crate::protocol#k-2)): one that it offers when it dials, and others that
/// it also accepts. A dialer tries them in order.
///
/// In pairwise mode the ring holds at least one key per peer, and each key is valid only for that peer
/// ([K-3](crate::protocol#k-3)). During a migration to pair secrets, a shared key may follow them; it is
/// accepted from every peer.
///
/// Rotate a key in two steps, so that no link is lost: first every replica accepts the new key, then every
/// replica offers it.
///
/// ```
/// use replink_handshake::{App, Key, KeyRing, Secret, SecretTooShort};
///
/// let key = |secret: &str| Ok::<_, SecretTooShort>(Key::derive(&App::default(), &Secret::new(secret.as_bytes().to_vec())?));
/// let (old, new) = ("the secret of last year, 32 bytes", "the secret of this year, 32 bytes");
/// let first = KeyRing::new(key(old)?, [key(new)?]);
/// let second = KeyRing::new(key(new)?, [key(old)?]);
/// assert!(first.accepts(second.offered().id()) && second.accepts(first.offered().id()));
/// assert!(second.is_offered(key(new)?.id()));
/// # Ok::<(), SecretTooShort>(())
/// ```
#[derive(Debug)]
pub struct KeyRing {
    keys: Vec<Arc<Key>>,
}

impl KeyRing {
    /// Creates a ring that offers `offered` and also accepts `accepted`. Duplicates are ignored.
    pub fn new(offered: Key, accepted: impl IntoIterator<Item = Key>) -> Self {
        let mut ring = Self { keys: Vec::new() };
        ring.keys.push(Arc::new(offered));
        for key in accepted {
            if !ring.accepts(key.id()) {
                ring.keys.push(Arc::new(key));
            }
        }
        ring
    }

    /// Returns the first key. It is offered first to every peer for which it is valid.
    pub fn offered(&self) -> &Key {
        &self.keys[0]
    }

    /// Returns the ids of all keys, starting with the offered one.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = KeyId> {
        self.keys.iter().map(|key| key.id())
    }

    /// Returns the ids of the keys that are valid between `a` and `b`, in the order in which the dialer tries
    /// them. This includes shared keys, and excludes the keys of other pairs ([K-3](crate::protocol#k-3)).
    pub fn ids_between(&self, a: ReplicaId, b: ReplicaId) -> impl Iterator<Item = KeyId> {
        self.keys_for(Pair::new(a, b)).map(|key| key.id())
    }

    /// Returns the ids of the pair keys of `a` and `b`, in order. This excludes shared keys
    /// ([K-3](crate::protocol#k-3)).
    pub fn ids_of_pair(&self, a: ReplicaId, b: ReplicaId) -> impl Iterator<Item = KeyId> {
        self.keys_for(Pair::new(a, b)).filter(|key| key.is_pair_key()).map(|key| key.id())
    }

    /// Returns whether this key is the first choice for some peer. Other keys are being rotated in or out
    /// ([K-2](crate::protocol#k-2)).
    pub fn is_offered(&self, id: KeyId) -> bool {
        let Some(at) = self.ids().position(|held| held == id) else { return false };
        // A shared key that is not first is never offered: each peer has an earlier key.
        let accepted_only = at > 0 && !self.keys[at].is_pair_key();
        !accepted_only && !self.keys[..at].iter().any(|before| before.covers(&self.keys[at]))
    }

    /// Returns whether the ring holds this key, so that links that use it may stay up.
    pub fn accepts(&self, id: KeyId) -> bool {
        self.ids().any(|held| held == id)
    }

    /// Returns the keys that are valid for `pair`, in order.
    pub(crate) fn keys_for(&self, pair: Pair) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.iter().filter(move |key| key.is_valid_for(pair))
    }

    /// Returns the key for `pair` at `index`, wrapping around.
    pub(crate) fn nth_key_for(&self, pair: Pair, index: usize) -> Option<&Arc<Key>> {
        let count = self.keys_for(pair).count();
        self.keys_for(pair).nth(index.checked_rem(count)?)
    }

    /// Finds the key that produced the MAC `received`, for version 1, which has no key ids (K-2). Tries every
    /// key, so that the timing does not reveal which one matched (H-3).
    pub(crate) fn find_by_mac(
        &self,
        pair: Pair,
        received: &[u8; 32],
        mac: impl Fn(&Key) -> Mac,
    ) -> Option<&Arc<Key>> {
        self.keys_for(pair).fold(None, |found, key| {
            let fits = mac(key).matches(received);
            if fits { Some(key) } else { found }
        })
    }

    /// Returns the key with this id, if it is valid for `pair`.
    pub(crate) fn find(&self, id: KeyId, pair: Pair) -> Option<&Arc<Key>> {
        self.keys_for(pair).find(|key| key.id() == id)
    }
}
