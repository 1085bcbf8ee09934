//! Tests of single links over real sockets: the blocking driver, hostile peers and hand-off.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod attacks;
mod blocking;
mod endpoint;
#[cfg(target_os = "linux")]
mod hand_off;
#[cfg(target_os = "linux")]
mod hand_off_attacks;
mod keep_alive;
mod mismatched_settings;
mod protection;
mod safeguards;
