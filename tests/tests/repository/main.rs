//! Checks of the source tree and the documents that the compiler does not make.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod documents;
mod tidy;
