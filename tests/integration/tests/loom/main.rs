//! Model checks of `SharedOutbound` with loom, which explores thread interleavings. Run them with `just
//! loom`.
#![cfg(loom)]
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests fail by panicking, and print how many interleavings they explored"
)]

mod interleavings;
mod model;
