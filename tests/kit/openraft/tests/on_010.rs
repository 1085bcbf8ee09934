//! The adapter for openraft 0.10: the common tests, single RPCs, and clusters with a node on 0.9.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this is a test")]

extern crate openraft_010 as openraft;
extern crate replink_openraft_010 as adapter;

mod common;
mod only_010 {
    mod calls;
    mod entries;
    mod mixed;
}

use common::{logs, node};
use replink_openraft_tests::v010 as version;
use version::{Runtime, Types};
