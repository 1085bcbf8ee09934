//! [`Batching`]: decides whether an item is written at once, or together with those that follow it.
//!
//! Writing at once saves the hop to the shard's task. If more items follow, though, it splits their batch
//! into two packets. The last batch predicts the next: an item goes at once only if that batch had a single
//! item.
//!
//! A sender also writes a batch that is full. Its bytes are then still in that core's cache, and the sender
//! need not stop for the shard's task.

use crate::internals::wire::CHUNK_SIZE;

/// The payload bytes of a full batch. They fit in three packs, and stay below the backlog at which a sender
/// waits.
const FULL_BYTES: usize = 3 * (CHUNK_SIZE - 4096);

#[derive(Debug)]
pub(crate) struct Batching {
    /// The items that were accepted since the shard last served the peer.
    accepted: u64,
    was_single: bool,
    /// The bytes of the ordered messages since the last write.
    bytes: usize,
}

impl Batching {
    pub(crate) fn new() -> Self {
        Self { accepted: 0, was_single: true, bytes: 0 }
    }

    /// Counts an item. Returns whether it should be written at once.
    #[inline]
    pub(crate) fn count(&mut self) -> bool {
        self.accepted += 1;
        self.was_single && self.accepted == 1
    }

    /// Counts the payload of an ordered message. Returns whether the batch is full, and then begins the next.
    #[inline]
    pub(crate) fn count_bytes(&mut self, len: usize) -> bool {
        self.bytes += len;
        if self.bytes < FULL_BYTES {
            return false;
        }
        self.bytes = 0;
        true
    }

    /// Records that the shard has served the peer.
    #[inline]
    pub(crate) fn end_batch(&mut self) {
        if self.accepted > 0 {
            *self = Self { accepted: 0, was_single: self.accepted == 1, bytes: 0 };
        }
    }
}
