//! [`Token`]: the name of something that the application waits for.

use std::num::NonZeroU64;

use replink_frame::ReplicaId;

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
