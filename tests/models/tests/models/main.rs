//! Checks the protocol models.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod handshake;
mod introductions;
mod links;
mod verifpal;
