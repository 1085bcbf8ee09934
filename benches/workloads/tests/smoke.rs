//! Runs every contender briefly, and checks the shape of the tables. No test asserts on speed.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::{Write, stderr};
use std::process::{Command, Output};

use replink_tests::children::Guard;
use replink_tests::process::{children_of, is_running};
use replink_tests::shard_threads::wait_until;

const PROGRAM: &str = env!("CARGO_BIN_EXE_workloads");

const ALL: &str = "async,shard,shard-batched,rustls,rustls-tuned,quinn,tcp";

fn run(arguments: &[&str]) -> Output {
    Command::new(PROGRAM).args(arguments).output_guarded().unwrap()
}

/// Runs one short round, and returns the report.
fn report(arguments: &[&str]) -> String {
    let output = run(&[arguments, &["--rounds=1", "--window=20ms", "--retries=0"]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the cells of the table whose header starts with `title`, without the header.
fn rows<'a>(report: &'a str, title: &str) -> Vec<Vec<&'a str>> {
    let table = report.split("\n\n").find(|table| table.starts_with(&format!("| {title}")));
    let lines = table.unwrap_or_else(|| panic!("no table {title} in {report}")).lines().skip(2);
    lines.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn every_contender_streams() {
    let report = report(&["stream", "--contenders", ALL, "--sizes=64,4KiB", "--baseline", PROGRAM]);
    let rows = rows(&report, "Stream | 64 B | 4 KiB |");
    assert_eq!(rows.len(), 7, "{report}");
    assert_eq!(rows[6][0], "replink, shard API, baseline");
    for row in rows {
        assert!(row[1].contains("M/s") && row[2].contains("GB/s"), "{report}");
        assert_eq!(row[1].contains('×'), row[0] != "tokio-rustls", "{report}");
    }
}

#[test]
fn every_contender_commits() {
    let report = report(&["quorum", "--contenders", ALL, "--sizes=128"]);
    assert_eq!(rows(&report, "Commits | 128 B, 1 in flight | 128 B, 64 in flight |").len(), 7, "{report}");
}

#[test]
fn every_contender_crosses_the_shaped_link() {
    let probe = "ip link add type veth && tc qdisc add dev veth0 root tbf rate 1mbit burst 8kb latency 5ms";
    let probe = Command::new("unshare").args(["--map-root-user", "--net", "sh", "-c", probe]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        // Unlike `eprintln!`, this bypasses the test harness's capture, so that CI can list the skip.
        writeln!(stderr(), "skipped: the bulk workload: it needs user namespaces and iproute2").unwrap();
        return;
    }
    let report = report(&["bulk"]);
    assert_eq!(rows(&report, "Requests under bulk").len(), 10, "{report}");
}

#[test]
fn idle_links_report_their_memory() {
    let report = report(&["idle", "--idle=20ms", "--driver=poll"]);
    let rows = rows(&report, "100 links, idle for 20ms");
    assert_eq!(rows[0][0], "replink, shard API, `poll`");
    assert!(rows[0][1].parse::<f64>().unwrap() > 0.0, "{report}");
}

#[test]
fn invalid_options_are_refused() {
    for (arguments, expected) in [
        (&["--sizes=2MiB"][..], "between 1 and 1MiB"),
        (&["--window=0s"], "above zero"),
        (&["--rounds=0"], "--rounds"),
        (&["idle", "--contenders=quinn"], "no selected contender"),
    ] {
        let output = run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{error}");
    }
}

#[test]
fn windows_end_when_the_parent_is_killed() {
    let mut parent = Command::new(PROGRAM).args(["idle", "--idle=1h"]).spawn_guarded().unwrap();
    wait_until("a window has started", || !children_of(parent.id()).is_empty());
    let windows = children_of(parent.id());
    parent.kill().unwrap();
    wait_until("the windows have ended", || windows.iter().all(|(window, _)| !is_running(*window)));
}
