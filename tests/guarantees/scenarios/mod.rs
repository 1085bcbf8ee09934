//! One function for each promise. *The server* holds the link under test, and *the peer* is its other end.

pub(crate) mod backpressure;
pub(crate) mod busy_thread;
pub(crate) mod closing;
pub(crate) mod delivery;
pub(crate) mod guest;
pub(crate) mod handshake;
pub(crate) mod liveness;
pub(crate) mod reload;
pub(crate) mod retired_key;
pub(crate) mod vanished_host;
