//! Tests of `replink-ops` as an embedding server uses it, with real nodes on loopback.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod metrics;
mod reload;
mod server;
mod signals;
mod sys;
