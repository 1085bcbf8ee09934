//! [`Batching`]: decides whether an item is written at once, or together with those that follow it.
//!
//! Writing at once saves the hop to the shard's task. If more items follow, though, it splits their batch into two
//! packets. The last batch predicts the next: an item goes at once only if that batch had a single item.

#[derive(Debug)]
pub(crate) struct Batching {
    /// The items that were accepted since the shard last served the peer.
    accepted: u32,
    was_single: bool,
}

impl Batching {
    pub(crate) fn new() -> Self {
        Self { accepted: 0, was_single: true }
    }

    /// Counts an item. Returns whether it should be written at once.
    #[inline]
    pub(crate) fn count(&mut self) -> bool {
        self.accepted = self.accepted.saturating_add(1);
        self.was_single && self.accepted == 1
    }

    /// Records that the shard has served the peer.
    #[inline]
    pub(crate) fn end_batch(&mut self) {
        if self.accepted > 0 {
            *self = Self { accepted: 0, was_single: self.accepted == 1 };
        }
    }
}
