//! `replink-openraft`: the common tests, and single RPCs of openraft 0.10.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this is a test")]

extern crate openraft_010 as openraft;
extern crate replink_openraft as adapter;

mod common;
mod only_010 {
    mod calls;
    mod entries;
}

use common::{logs, node};
use replink_openraft_tests::v010 as version;
use version::{Runtime, Types};
