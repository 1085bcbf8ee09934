//! Tests that need a network namespace of their own. Only `.ci/run full` runs them.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

#[cfg(target_os = "linux")]
mod held_bodies;
#[cfg(target_os = "linux")]
mod self_connect;
#[cfg(target_os = "linux")]
mod slow_network;
#[cfg(target_os = "linux")]
mod vanished_peer;
