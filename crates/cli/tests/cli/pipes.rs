//! Tests that a report leaves in one write. `grep -q` and `head` exit early, and any later write would fail
//! the command.

use std::fs::File;
use std::io::Read;
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::watchdog::with_watchdog;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, replink, rotation};

/// Runs `command`, which must succeed, and returns each of its writes to stdout.
fn writes_of(mut command: Command) -> Vec<String> {
    // Unlike a pipe, this kind of socket never merges two writes.
    let (reader, child_end) =
        socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
    let mut child = command.stdout(child_end).spawn_guarded().unwrap();
    // Close our copy of the child's end, so that reading ends when the child exits.
    drop(command);
    let mut reader = File::from(reader);
    let mut buffer = vec![0; 1 << 20];
    let mut writes = Vec::new();
    while let length @ 1.. = reader.read(&mut buffer).unwrap() {
        writes.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
    }
    assert!(child.wait().unwrap().success(), "{writes:?}");
    writes
}

#[test]
fn each_report_is_written_at_once() {
    with_watchdog(|| {
        let cluster = Cluster::new("", "lanes = 4");
        let metrics = free_addresses(1)[0].to_string();
        let _serve = Running::serve(&cluster.config(), 1, &["--metrics", &metrics]);
        let lines = [
            &format!("status --metrics {metrics}"),
            &format!("status --metrics {metrics} --json"),
            "check --config cluster.toml",
            "check --config cluster.toml --json",
            "probe --config cluster.toml --replica-id 0 --peer 1",
            "probe --config cluster.toml --replica-id 0 --peer 1 --json",
            "keygen",
            "keygen --pairwise --config cluster.toml --out pairs",
            "completions bash",
            "man",
            "--version",
            "--help",
            "help rotate",
        ];
        let is_split = |line: &&str| {
            let mut command = replink();
            command.args(line.split(' ')).current_dir(cluster.path(""));
            writes_of(command).len() != 1
        };
        let split: Vec<_> = lines.into_iter().filter(is_split).collect();
        assert!(split.is_empty(), "{split:#?}");
    });
}

#[test]
fn rotate_says_done_in_its_last_write() {
    with_watchdog(|| {
        let cluster = Cluster::of(free_addresses(1));
        cluster.write_config("shared_secret_file = 'cluster.key'", "");
        cluster.write_secret("new.key", OTHER_SECRET);
        let metrics = free_addresses(1)[0].to_string();
        let _serve = Running::serve(&cluster.config(), 0, &["--metrics", &metrics]);
        let writes = writes_of(rotation(&cluster.config(), &cluster.path("new.key"), &metrics));
        let last = writes.last().unwrap();
        assert!(last.starts_with("done: ") && last.contains("is retired"), "{writes:#?}");
    });
}
