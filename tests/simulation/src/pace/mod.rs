//! The scenario of the server's pace: two nodes with the default timeouts, whose servers poll seldom, take long for each frame, store
//! each batch after its poll, or leave their events for later. Unlike in the other scenarios, time passes within a poll.

#[cfg(test)]
mod behind_tests;
pub(crate) mod embedder;
#[cfg(test)]
mod end_tests;
pub(crate) mod pair;
mod script;
mod server;
#[cfg(test)]
mod tests;
mod thread;

pub(crate) use script::Script;
