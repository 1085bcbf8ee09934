//! Tests that a link keeps the promises of the manual, in whichever way a server holds it.
//!
//! - `contract.rs` lists the promises, and says which of them do not apply to a way, and why. Start there.
//! - `scenarios/` has one function for each promise.
//! - `ways/` has the traits that a scenario sees, and implements them for each way. A new runtime adds one
//!   file there.
//! - `renewal/` has the promises that take two links to one peer.
//! - `shapes/` rotates the key of a node whose server is slow in some way, on each runtime.
//! - `pairings.rs` links each way with each other, and `compat_way.rs` links each with a release.
//! - `keys.rs` checks that no way ignores a setting silently.
//! - `session_binding.rs` checks the value that identifies the session of a link without a node.
//!
//! A test is named `contract::SCENARIO::WAY`, so either name works as a filter.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod contract;
mod keys;
mod one_way;
mod pairings;
mod renewal;
mod scenarios;
mod session_binding;
mod shapes;
mod support;
mod ways;

// The memory scan of the transport's own tests.
#[cfg(target_os = "linux")]
#[path = "../integration/tests/wiping/oracle.rs"]
mod oracle;
#[cfg(target_os = "linux")]
#[path = "../integration/tests/wiping/scan.rs"]
mod scan;

/// The entry point of the oracle's process. It does nothing in a normal test run.
#[cfg(target_os = "linux")]
#[test]
fn oracle_process() {
    oracle::run_if_asked();
}
