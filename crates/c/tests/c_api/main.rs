//! Tests of the C API, its header, and programs in C and C++.
#![allow(unsafe_code, reason = "the tests call the C API")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod boundary;
mod header;
mod link;
mod linked;
mod ops;
mod programs;
