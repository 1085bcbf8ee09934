//! Checks of the source tree and the documents, for rules that the compiler cannot enforce.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod documents;
mod harness;
#[cfg(not(target_os = "linux"))]
mod platform;
mod snippets;
mod tidy;
mod timeouts;
