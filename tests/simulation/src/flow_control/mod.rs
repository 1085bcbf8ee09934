//! The scenario of flow control: two servers that follow the manual. They pause lanes, send through `queue_when_ready`, and resend by the
//! rule under "Delivery". So a rule of the manual that is wrong fails a seed.
//!
//! It runs on the threads of [`pace`](crate::pace), with the default timeouts.

mod connection;
mod script;
mod server;
mod task;

pub(crate) use script::Script;
