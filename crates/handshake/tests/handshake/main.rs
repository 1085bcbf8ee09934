//! Tests of the sans-I/O handshake: known answers, attacks, policies and tickets.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod attacks;
mod dialer_reject;
mod hybrid;
mod introductions;
mod pairwise;
mod policy;
mod predicates;
mod redaction;
mod reject_order;
mod renewal;
mod state_table;
mod ticket;
mod vectors;
