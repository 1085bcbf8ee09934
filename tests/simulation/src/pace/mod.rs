//! The scenario of the server's pace: two nodes with the default timeouts, whose servers poll seldom, take
//! long for each frame, store each batch after its poll, or leave their events for later. Unlike in the other
//! scenarios, time passes within a poll.
//!
//! The seed gives each server a pace within the limits of "A slow server" at `Shard::poll`. The servers
//! rotate their key under load, sometimes through a proxy that passes no half-close, and no link may end
//! (rule 48). A close or a hand-off follows, which must report exactly whether it has lost frames (rule 19).
//!
//! These paces are regular. [`irregular`] is a scenario of its own, whose polls come late.
//!
//! `tests.rs` checks each limit by itself. `end_tests.rs` checks what a link's end reports when a shard is
//! busy, or when a hand-off meets a renewal. `behind_tests.rs` checks what a server that holds back its input
//! still notices. `poll_bytes_tests.rs` counts the bytes of each poll.

#[cfg(test)]
mod behind_tests;
mod delays;
pub(crate) mod embedder;
#[cfg(test)]
mod end_tests;
pub(crate) mod irregular;
pub(crate) mod pair;
#[cfg(test)]
mod poll_bytes_tests;
mod script;
mod server;
#[cfg(test)]
mod tests;
mod thread;

pub(crate) use script::Script;
