//! `replink-tokio` with real nodes, on turmoil's network and clock.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this is a test")]

mod cluster;
mod membership;
mod turmoil_driver;
