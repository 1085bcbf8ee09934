//! Blocks, which drivers give to shards and get back. Which one is which only its address would tell, and no seed
//! decides that; so they are counted.

use replink_transport::memory::{Block, ReceiveMemory};

use crate::network::{DriverId, ProcessId, State};
use crate::rules::CONTRACT;

/// Blocks that a process may keep, in addition to one per socket that it ever had. A link that ends takes its
/// block with it, and a link that needs a larger buffer may discard its block.
const KEPT_MAX: u64 = 16;

/// Bytes overwritten in each recycled block.
const FILLED: usize = 4096;

/// Counts the blocks that one process takes from its drivers and returns. Blocks are counted rather than
/// tracked, because only their addresses identify them and the seed does not control those.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::network) struct Blocks {
    given: u64,
    /// Includes blocks that a shard allocated itself.
    back: u64,
    /// The number of sockets that the process ever had.
    sockets: u64,
}

impl State {
    /// Counts a driver's block lent to a shard of `process`, and checks that blocks are not leaking.
    pub(super) fn give_block(&mut self, process: ProcessId, memory: &ReceiveMemory) {
        if memory.room() == 0 {
            return;
        }
        self.trace.count("block provided");
        let blocks = self.blocks.entry(process).or_default();
        blocks.given += 1;
        assert!(
            blocks.given <= blocks.back + blocks.sockets + KEPT_MAX,
            "{CONTRACT}: blocks are not recycled: {blocks:?}"
        );
    }

    /// Takes back a block from a shard.
    pub(crate) fn recycle(&mut self, driver: DriverId, mut block: Block) {
        self.trace.count("block recycled");
        // Poison the block to expose reads after recycling. Filling all of it every time would be too slow.
        let len = if self.random.once_in(32) { block.len() } else { FILLED };
        block[..len].fill(0xa5);
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += 1;
    }

    /// Returns the block of a dropped receive to the pool. It counts as recycled if the shard had supplied
    /// it.
    pub(super) fn keep_block(&mut self, driver: DriverId, memory: ReceiveMemory, provided: bool) {
        let Some(block) = memory.into_block() else { return };
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += u64::from(!provided);
    }

    /// Counts a new socket of `process`, which allows it to keep one more block.
    pub(super) fn count_socket(&mut self, process: ProcessId) {
        self.blocks.entry(process).or_default().sockets += 1;
        self.add_held(process);
    }
}
