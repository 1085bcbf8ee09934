//! Runs the example.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::process::Command;

use replink_compio::transport::config::SECRET_VARIABLE;
use replink_tests::children::Guard;

#[test]
fn one_thread_authenticates_and_another_receives_into_aligned_buffers() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_own-bus"));
    let output = command.env_remove(SECRET_VARIABLE).output_guarded().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        "acceptor: authenticated replica 0\n\
         worker: op 1 has 356 bytes, at offset 0 of a page\n\
         main: op 1 is acknowledged\n\
         worker: op 2 has 65792 bytes, at offset 0 of a page\n\
         main: op 2 is acknowledged\n\
         worker: op 3 has 1048832 bytes, at offset 0 of a page\n\
         main: op 3 is acknowledged\n"
    );
}
