//! Runs the fuzz targets without the fuzzer.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod corpus;
mod records;
mod support;
mod sweeps;
