//! Checks the protocol models.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod handshake;
mod histories;
mod introductions;
mod links;
mod replays;
