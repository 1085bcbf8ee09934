//! Tests that run cargo or the compiler. Only `.ci/run` runs them.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod compile_fail;
mod outside_project;
mod packages;
mod pins;
#[cfg(unix)]
mod public_api;
mod released_api;
mod sans_io;
