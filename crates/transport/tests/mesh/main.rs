//! Tests of the sans-I/O mesh, in virtual time.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(clippy::print_stderr, reason = "a failing random run prints its seed")]

mod admission;
mod behaviour;
mod harness;
mod liveness;
mod migration;
mod network;
mod outdated;
mod random;
mod reload;
mod renewal;
mod warnings;
