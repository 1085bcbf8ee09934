//! Tests that run cargo or the compiler. The gate runs those of the API, and `.ci/run full` runs all.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod compile_fail;
mod outside_project;
mod packages;
mod pins;
#[cfg(unix)]
mod public_api;
#[cfg(unix)]
mod readme_project;
mod sans_io;
