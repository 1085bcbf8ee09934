//! Compares links with raw TCP and other transports: `cargo bench -p replink-benches --bench side_by_side`.
//!
//! By default every section runs, first with pinned threads and then without. After `--`, name sections
//! (`throughput handshakes`) or a placement (`pinned`, `unpinned`) to run only those. `--out DIR` also writes
//! `results.md` and charts to `DIR`. `REPLINK_SECONDS` sets the length of each measurement window.
//!
//! `--features aws-lc` gives rustls its fastest provider, and `--features mimalloc` replaces the allocator.

#[path = "../src/side_by_side.rs"]
mod side_by_side;

use std::process::ExitCode;

/// The allocator is process-wide, so it applies to every contender.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    side_by_side::main(std::env::args().skip(1))
}
