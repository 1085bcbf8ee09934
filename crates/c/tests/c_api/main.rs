//! Tests of the C API, its header, and programs in C and C++.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod boundary;
mod header;
mod programs;
