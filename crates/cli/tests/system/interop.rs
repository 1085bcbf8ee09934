//! `replink serve` against a client in Python that was written from docs/protocol.md alone and shares no code with it.

use std::process::{Command, Stdio};

use crate::support::process::finish;
use replink_tests::free_addresses::free_addresses;
use replink_tests::skipped::skipped;

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop");

/// Fails where Python is older than what the client is written for.
const RECENT: &str = "import sys; sys.exit(sys.version_info < (3, 8))";

#[test]
fn a_client_that_was_written_from_the_protocol_alone() {
    if !Command::new("python3").args(["-c", RECENT]).output().is_ok_and(|output| output.status.success()) {
        return skipped("there is no python3 here, or none since 3.8");
    }
    let loopback = free_addresses(1)[0].ip().to_string();
    let mut client = Command::new("python3");
    client.args([CLIENT, env!("CARGO_BIN_EXE_replink"), "--loopback", &loopback]).stdin(Stdio::null());
    let ran = finish(&mut client);
    assert!(ran.status.success() && ran.stdout.ends_with("all hold"), "{}\n{}", ran.stdout, ran.stderr);
}
