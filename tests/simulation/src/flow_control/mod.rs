//! The scenario of flow control: two servers that follow the manual. They pause lanes, send through
//! `queue_async` or `queue_when_ready`, and resend by the rule under "Resending". So a rule of the manual
//! that is wrong fails a seed.
//!
//! It runs on the threads of [`pace`](crate::pace), with the default timeouts.
//!
//! The seed mixes that with paces, rotations, `link_max_age`, moves, resets, hand-offs, and frames for which
//! a server ends the link. Every frame must arrive and be acknowledged in the end, and `is_connected` must
//! keep its promise.

mod connection;
#[cfg(test)]
mod room_tests;
mod script;
mod server;
pub(crate) mod task;

pub(crate) use script::Script;
