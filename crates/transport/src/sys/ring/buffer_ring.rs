//! The ring of provided buffers, from which the kernel picks a block for a receive.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;

use crate::proto::memory::{BLOCK_SIZE, ReceiveMemory, SpareBlocks};

/// The ID of the only buffer group.
pub(super) const GROUP: u16 = 0;

/// The lowest target for the number of provided blocks. The kernel uses them round-robin, so a small number
/// keeps them in the CPU cache.
const WAITING_MIN: usize = 2;

/// The most provided blocks, 8 MiB in total. This is also the ring's size, so it must be a power of two.
const WAITING_MAX: u16 = 64;

/// The number of picks without a shortage after which the target is lowered.
const SHRINK_AFTER: u32 = 1024;

/// The kernel requires page alignment for the entries. 64 KiB covers every supported page size.
const ALIGNMENT: usize = 64 * 1024;

/// Blocks that are shared by all connections (`IORING_REGISTER_PBUF_RING`).
///
/// The kernel picks a block only when data arrives, so an idle connection holds none.
pub(super) struct ProvidedBlocks {
    /// The ring's entries. They are shared with the kernel, which only reads them.
    entries: NonNull<BufRingEntry>,
    tail: u16,
    /// The provided blocks, indexed by buffer ID. Moving a `ReceiveMemory` does not move its bytes.
    waiting: Vec<Option<ReceiveMemory>>,
    /// The buffer IDs that are free.
    unused: Vec<u16>,
    /// The target number of provided blocks. It grows after a shortage and decays otherwise.
    wanted: usize,
    without_shortage: u32,
}

fn layout() -> Layout {
    Layout::new::<[BufRingEntry; WAITING_MAX as usize]>().align_to(ALIGNMENT).expect("a power of two")
}

impl ProvidedBlocks {
    /// Registers an empty buffer ring with `ring`.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not support or allow buffer rings.
    pub(super) fn register(ring: &IoUring) -> io::Result<Self> {
        #[expect(clippy::cast_ptr_alignment, reason = "the layout is page-aligned")]
        // SAFETY: the layout's size is not zero.
        let entries = unsafe { alloc_zeroed(layout()) }.cast::<BufRingEntry>();
        let Some(entries) = NonNull::new(entries) else { handle_alloc_error(layout()) };
        let provided = Self {
            entries,
            tail: 0,
            waiting: (0..WAITING_MAX).map(|_| None).collect(),
            unused: (0..WAITING_MAX).rev().collect(),
            wanted: WAITING_MIN,
            without_shortage: 0,
        };
        let address = entries.as_ptr() as u64;
        // SAFETY: `address` points to `WAITING_MAX` zeroed entries, which stay allocated until `provided` is
        // dropped. Callers close the ring before that (see `Ring::drop`).
        unsafe { ring.submitter().register_buf_ring_with_flags(address, WAITING_MAX, GROUP, 0) }?;
        Ok(provided)
    }

    /// Provides blocks until there is one for each of `receives`, up to the current target.
    pub(super) fn fill(&mut self, spare: &mut SpareBlocks, receives: usize) {
        let waiting = self.waiting();
        let wanted = self.wanted.min(receives);
        if waiting >= wanted {
            return;
        }
        // Picked blocks that are still being decoded soon return. Replacing them now would allocate in every
        // burst, whereas a receive that finds no block only reads later, into one that it shares.
        let (missing, in_pool) = (wanted - waiting, spare.len());
        let reused = missing.min(in_pool);
        for _ in 0..reused.max(missing.saturating_sub(spare.lent().saturating_sub(in_pool))) {
            let number = self.unused.pop().expect("the target is at most WAITING_MAX");
            self.offer(number, spare.take());
        }
        spare.take_back(reused, self.wanted);
        // SAFETY: the tail is an aligned `u16` in the reserved field of the first entry, which lives as long
        // as `self`. Only this code writes it, and the kernel reads it atomically.
        let tail = unsafe { AtomicU16::from_ptr(BufRingEntry::tail(self.entries.as_ptr()).cast_mut()) };
        // The release store publishes the new entries to the kernel.
        tail.store(self.tail, Ordering::Release);
    }

    fn offer(&mut self, number: u16, memory: ReceiveMemory) {
        let memory = self.waiting[usize::from(number)].insert(memory);
        let [_, bytes] = memory.slices();
        debug_assert_eq!(bytes.len(), BLOCK_SIZE);
        let index = usize::from(self.tail % WAITING_MAX);
        // SAFETY: `index` is less than `WAITING_MAX`. The kernel is not reading this entry: there are never
        // more provided blocks than entries, so its previous block has been picked, and the new tail is not
        // published yet. The setters do not touch the tail field in the first entry. The block stays in
        // `waiting`, untouched, until the kernel has picked it.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(index);
            entry.set_addr(bytes.as_mut_ptr() as u64);
            entry.set_len(u32::try_from(bytes.len()).expect("a block is small"));
            entry.set_bid(number);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    /// Removes and returns the block that a completion says the kernel has filled.
    pub(super) fn picked(&mut self, number: u16) -> Option<ReceiveMemory> {
        let memory = self.waiting.get_mut(usize::from(number))?.take()?;
        self.unused.push(number);
        self.without_shortage += 1;
        if self.without_shortage == SHRINK_AFTER {
            self.without_shortage = 0;
            self.wanted = (self.wanted * 3 / 4).max(WAITING_MIN);
        }
        Some(memory)
    }

    /// Raises the target after `ENOBUFS`. It grows by only one, because every extra block in the rotation
    /// makes cache misses more likely.
    pub(super) fn ran_out(&mut self) {
        self.without_shortage = 0;
        self.wanted = (self.wanted + 1).min(WAITING_MAX.into());
    }

    /// Returns the number of provided blocks.
    pub(super) fn waiting(&self) -> usize {
        usize::from(WAITING_MAX) - self.unused.len()
    }
}

impl Drop for ProvidedBlocks {
    fn drop(&mut self) {
        // SAFETY: `entries` was allocated with this layout. The ring is closed or the registration failed, so
        // the kernel no longer reads it.
        unsafe { dealloc(self.entries.as_ptr().cast(), layout()) };
    }
}

#[cfg(test)]
mod tests {
    use replink_harness::skip::skipped;

    use super::*;

    fn provided() -> Option<(IoUring, ProvidedBlocks)> {
        let ring = IoUring::new(8).ok()?;
        let provided = ProvidedBlocks::register(&ring).ok()?;
        Some((ring, provided))
    }

    #[test]
    fn provided_blocks_grow_to_the_limit_and_shrink_again() {
        let Some((ring, mut provided)) = provided() else { return skipped("buffer rings are unavailable") };
        let mut spare = SpareBlocks::default();
        assert_eq!(provided.waiting(), 0, "no receive has started");
        provided.fill(&mut spare, 1);
        assert_eq!(provided.waiting(), 1, "no more than there are receives");
        provided.fill(&mut spare, usize::MAX);
        assert_eq!(provided.waiting(), WAITING_MIN);
        for _ in 0..WAITING_MAX {
            provided.ran_out();
            provided.fill(&mut spare, usize::MAX);
        }
        assert_eq!(provided.waiting(), usize::from(WAITING_MAX));
        for _ in 0..30 * SHRINK_AFTER {
            let number = provided.waiting.iter().position(Option::is_some).unwrap();
            let memory = provided.picked(u16::try_from(number).unwrap()).unwrap();
            assert_eq!(memory.room(), BLOCK_SIZE);
            spare.put_memory(memory);
            provided.fill(&mut spare, usize::MAX);
            assert_eq!(provided.waiting.iter().flatten().count(), provided.waiting());
        }
        assert_eq!(provided.waiting(), WAITING_MIN);
        assert!(provided.picked(WAITING_MAX).is_none(), "there is no such block");
        drop(ring);
    }
}
