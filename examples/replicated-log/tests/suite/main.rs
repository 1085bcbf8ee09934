//! Tests of the turmoil driver and of the tutorial.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod driver;
mod tutorial;
