//! A node's storage on each version of openraft, and the calls in which the versions differ.
//!
//! [`v09`] and [`v010`] offer the same names, so that the tests in `tests/common` compile against either.
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    missing_debug_implementations,
    reason = "only this package's tests use it"
)]
#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "tests fail by panicking")]

// The manual's examples need openraft 0.9 under its own name.
extern crate openraft as openraft_09;

pub mod disk;
pub mod history;
pub mod v010;
pub mod v09;

/// Runs the examples in `docs/cluster/openraft.md` as doctests, except those that quote
/// `examples/durable-log`.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/cluster/openraft.md")]
pub struct Manual;
