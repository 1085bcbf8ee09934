//! Runs the example on sockets and under simulation.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod operations;
mod simulation;
mod sockets;
