//! Tests of requests and replies, without I/O and between nodes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod answers;
mod both_ends;
mod messenger;
mod model;
mod nodes;
mod requests;
mod support;
