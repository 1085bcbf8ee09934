//! Passes a node's links to another process.
//!
//! The shards export their links to the `collector`. `transfer` then sends them over a Unix socket, and
//! `simulated` does the same in memory.

#[cfg_attr(
    not(all(feature = "hand-off", target_os = "linux")),
    allow(dead_code, reason = "only a hand-off collects links")
)]
pub(super) mod collector;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(crate) mod simulated;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(super) mod transfer;
