//! Tests of the turmoil driver.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod driver;
