//! `replink-openraft-09`: the common tests, and what is different in openraft 0.9.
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
