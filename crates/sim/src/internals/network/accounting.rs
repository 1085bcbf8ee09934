//! Accounting for the memory that shards and drivers lend each other, to detect leaks and changes in flight.

use replink_transport::memory::SendBatch;

use crate::internals::CONTRACT;
use crate::internals::hash::Hash;

/// Counts one driver's receives and sends. Each must complete, be released or be dropped exactly once.
#[derive(Debug, Default)]
pub(super) struct OperationCounts {
    pub(super) begun: u64,
    pub(super) taken: u64,
    pub(super) released: u64,
    pub(super) dropped: u64,
}

impl OperationCounts {
    pub(super) fn check(&self, in_flight: usize) {
        let left = self.begun - self.taken - self.released - self.dropped;
        assert!(
            left == in_flight as u64,
            "{CONTRACT}: memory was lost or returned twice: {self:?}, {in_flight} in flight"
        );
    }
}

/// Batches up to this length are hashed in full. For longer ones only both ends of each piece are hashed,
/// because hashing everything would dominate the run time.
const WHOLE: usize = 16 * 1024;

/// Bytes hashed at each end of a piece of a long batch.
const ENDS: usize = 256;

/// Hashes a batch, to check that it does not change while it is being sent.
pub(super) fn hash(batch: &SendBatch) -> u64 {
    let len = batch.len();
    let mut hash = Hash::default();
    for piece in batch.iter() {
        if len <= WHOLE || piece.len() <= 2 * ENDS {
            hash.mix_bytes(piece);
        } else {
            hash.mix_bytes(&piece[..ENDS]);
            hash.mix_bytes(&piece[piece.len() - ENDS..]);
        }
    }
    hash.value()
}

/// Blocks that a process may keep, in addition to one per socket that it ever had. A link that ends takes its
/// block with it, and a link that needs a larger buffer may discard its block.
const KEPT_MAX: u64 = 16;

/// Bytes overwritten in each recycled block.
pub(super) const FILLED: usize = 4096;

/// Counts the blocks that one process takes from its drivers and returns. Blocks are counted rather than
/// tracked, because only their addresses identify them and the seed does not control those.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Blocks {
    given: u64,
    /// Includes blocks that a shard allocated itself.
    pub(super) back: u64,
    /// The number of sockets that the process ever had.
    pub(super) sockets: u64,
}

impl Blocks {
    /// Counts a block that a driver lends to a shard, and checks that blocks are not leaking.
    pub(super) fn lend(&mut self) {
        self.given += 1;
        assert!(
            self.given <= self.back + self.sockets + KEPT_MAX,
            "{CONTRACT}: blocks are not recycled: {self:?}"
        );
    }
}
