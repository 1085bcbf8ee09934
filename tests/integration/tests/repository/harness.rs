//! Tests that the test helpers end every process that they start.

use std::env;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use replink_tests::children::Guard;
use replink_tests::watchdog::with_watchdog;

/// Returns a shell that exits at once, and leaves behind a process that holds its stdout.
fn leaves_an_orphan() -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "sleep 3600 & echo started"]);
    shell
}

/// Returns when no process holds the other end of `pipe`.
fn read_to_end(mut pipe: impl Read) {
    pipe.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn dropping_a_child_kills_its_orphans() {
    with_watchdog(|| {
        let mut child = leaves_an_orphan().stdout(Stdio::piped()).spawn_guarded().unwrap();
        let stdout = child.stdout.take().unwrap();
        assert!(child.wait().unwrap().success());
        drop(child);
        read_to_end(stdout);
    });
}

#[test]
fn output_does_not_wait_for_orphans() {
    with_watchdog(|| {
        let child = leaves_an_orphan().stdout(Stdio::piped()).spawn_guarded().unwrap();
        assert_eq!(child.wait_with_output().unwrap().stdout, b"started\n");
    });
}

#[test]
fn time_limit_ends_a_read_from_a_child() {
    with_watchdog(|| {
        let limit = Duration::from_millis(100);
        let mut child = leaves_an_orphan().stdout(Stdio::piped()).spawn_guarded_for(limit).unwrap();
        read_to_end(child.stdout.take().unwrap());
    });
}

#[test]
fn killing_a_test_process_kills_its_children() {
    const INNER: &str = "REPLINK_TEST_INNER";
    if env::var_os(INNER).is_some() {
        let _child = leaves_an_orphan().spawn_guarded().unwrap();
        return read_to_end(std::io::stdin());
    }
    with_watchdog(|| {
        let mut test = Command::new(env::current_exe().unwrap());
        test.args(["--exact", "harness::killing_a_test_process_kills_its_children"]).env(INNER, "1");
        let mut test = test.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn_guarded().unwrap();
        let mut stdout = BufReader::new(test.stdout.take().unwrap());
        assert!((&mut stdout).lines().any(|line| line.unwrap().ends_with("started")));
        test.kill().unwrap();
        read_to_end(stdout);
    });
}
