//! An allocator that counts, for tests of memory use.
#![allow(unsafe_code, reason = "implementing `GlobalAlloc` requires unsafe code")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Counts the allocations of each thread. A test binary installs it as its `#[global_allocator]`.
#[derive(Debug)]
pub struct CountingAllocator;

/// Allocation statistics. They are kept per thread, so parallel tests do not affect each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocationStats {
    /// The number of allocations and reallocations.
    pub allocations: usize,
    /// The size of the largest of them.
    pub largest: usize,
}

thread_local! {
    static STATS: Cell<AllocationStats> = const { Cell::new(AllocationStats { allocations: 0, largest: 0 }) };
    /// Bytes that this thread has allocated and not freed.
    pub static HELD: Cell<isize> = const { Cell::new(0) };
    /// The highest value of `HELD` since a test last set this.
    pub static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn hold(size: isize) {
    HELD.with(|held| held.set(held.get() + size));
    PEAK.set(PEAK.get().max(HELD.get()));
}

fn count(size: usize) {
    // The thread-local has no destructor, so it stays accessible while the thread exits.
    STATS.with(|counted| {
        let AllocationStats { allocations, largest } = counted.get();
        counted.set(AllocationStats { allocations: allocations + 1, largest: largest.max(size) });
    });
}

// SAFETY: every call is forwarded unchanged to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        hold(layout.size().cast_signed());
        // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        hold(-layout.size().cast_signed());
        // SAFETY: the caller keeps the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        hold(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Returns what this thread allocates during `run`.
pub fn counted(run: impl FnOnce()) -> AllocationStats {
    STATS.set(AllocationStats::default());
    run();
    STATS.get()
}
