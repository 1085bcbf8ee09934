//! The test helpers that need no replink crate, so that the unit tests of `replink-transport` can use them
//! too.
//!
//! `replink-tests` re-exports them for all other tests.
#![allow(clippy::missing_panics_doc, clippy::unwrap_used, reason = "tests fail by panicking")]

pub mod descriptors;
pub mod skip;
pub mod timeouts;
pub mod watchdog;
