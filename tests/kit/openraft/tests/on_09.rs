//! Runs the common tests on `replink-openraft-09`, and the tests that apply only to openraft 0.9.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this is a test")]

extern crate replink_openraft_09 as adapter;

mod common;
mod only_09 {
    mod calls;
    mod moving;
    mod restored_leader;
    mod slow;
}

use common::{logs, node};
use replink_openraft_tests::v09 as version;
use version::{Runtime, Types};
