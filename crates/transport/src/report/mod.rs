//! What an operator learns about links: statistics, recent failures and warnings.
//!
//! A node and an endpoint without one both report through these types. The `node` module exports them.

pub(crate) mod failures;
pub(crate) mod own_address;
pub(crate) mod reload_checks;
pub(crate) mod reloaded;
pub(crate) mod stats;
pub(crate) mod unsafe_reload;
pub(crate) mod warning;
