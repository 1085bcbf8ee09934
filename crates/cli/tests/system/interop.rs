//! Tests `replink serve` against an independent Python client, written only from
//! `docs/internals/protocol.md`.

use std::process::{Command, Stdio};

use crate::support::process::finish;
use replink_tests::children::Guard;
use replink_tests::skip::{has_other_loopback_addresses, skipped};

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/protocol/interop");

/// A script that fails if Python is too old for the client.
const RECENT: &str = "import sys; sys.exit(sys.version_info < (3, 8))";

#[test]
fn independent_python_client_interoperates() {
    if !has_other_loopback_addresses() {
        return;
    }
    if !Command::new("python3")
        .args(["-c", RECENT])
        .output_guarded()
        .is_ok_and(|output| output.status.success())
    {
        return skipped("needs Python 3.8 or later");
    }
    // The client chooses its own ports, so it gets an address that concurrent tests do not use.
    let [.., high, low] = std::process::id().to_be_bytes();
    let loopback = format!("127.{}.{low}.1", high | 0x80);
    let mut client = Command::new("python3");
    client.args([CLIENT, env!("CARGO_BIN_EXE_replink"), "--loopback", &loopback]).stdin(Stdio::null());
    let ran = finish(&mut client);
    assert!(ran.status.success() && ran.stdout.ends_with("all hold"), "{}\n{}", ran.stdout, ran.stderr);
}
