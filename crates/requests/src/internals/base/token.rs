//! [`Token`]: the name of something that the application waits for.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};
use std::num::NonZeroU64;

use replink_frame::ReplicaId;
use rustc_hash::FxBuildHasher;

/// Identifies something that the application can wait for: a request in either direction, or a place in a
/// wait queue.
///
/// Tokens are never reused. Those of one peer increase, and their lowest byte is that peer's ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(NonZeroU64);

impl Token {
    /// Returns the token that becomes ready when a queue of `peer` that refused an item has capacity again.
    pub fn capacity(peer: ReplicaId) -> Self {
        Self::new(0, peer)
    }

    pub(crate) fn new(index: u64, peer: ReplicaId) -> Self {
        Self(NonZeroU64::MIN.saturating_add(index << 8 | 255).saturating_add(peer.0.into()))
    }

    /// Returns the token of the request that has this number on the wire.
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub(crate) fn number(self) -> u64 {
        self.0.get()
    }

    /// Returns the replica at the other end.
    #[inline]
    pub fn peer(self) -> ReplicaId {
        ReplicaId(self.0.get().to_le_bytes()[0])
    }
}

/// A hash table that keeps the entries of consecutive tokens next to each other.
///
/// Requests mostly begin and end in the order of their tokens, so the CPU can fetch their entries ahead. With
/// thousands of requests in flight, an ordinary hash makes every lookup miss the cache.
pub type TokenMap<V> = HashMap<Token, V, BuildHasherDefault<TokenHasher>>;

/// The hasher of a [`TokenMap`].
#[derive(Debug, Default)]
pub struct TokenHasher(u64);

impl Hasher for TokenHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a token is hashed as one number")
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    /// The table takes an entry's position from the lowest bits, and tells neighbours apart by the highest
    /// seven. Every other position stays free, which keeps searches short.
    #[inline]
    fn finish(&self) -> u64 {
        FxBuildHasher.hash_one(self.0) << 57 | (self.0 >> 8) << 1
    }
}
