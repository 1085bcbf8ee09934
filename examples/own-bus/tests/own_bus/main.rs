//! Runs the example, and operates it with the `replink` command.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod cluster;
mod node;
mod roster;
mod rotation;
mod secrets;
mod status;

use std::process::Command;

use replink_compio::transport::config::SECRET_VARIABLE;
use replink_tests::children::Guard;

#[test]
fn three_replicas_in_one_process_exchange_their_entries() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_own-bus"));
    let output = command.env_remove(SECRET_VARIABLE).output_guarded().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    let mut lines: Vec<_> = printed.lines().collect();
    lines.sort_unstable();
    let expected = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]
        .map(|(replica, peer)| format!("replica {replica}: 3 entries from replica {peer}, with 0 gaps"));
    assert_eq!(lines, expected);
}
