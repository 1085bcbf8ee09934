//! Tests `replink demo`, including its handling of a full disk. `demo_signals` kills it and its replicas.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use replink_tests::children::Guard;
use replink_tests::skip::skipped;
use replink_transport::config::DriverChoice;
use replink_transport::driver::SystemDriver;

use crate::support::process::{Running, finish, replink};
#[cfg(target_os = "linux")]
use crate::support::{process::Finished, sandbox::Sandbox};

#[test]
fn replicates_its_own_executable_and_rejects_impostors() {
    // The demo must need no other program, as in a minimal container.
    let demo = finish(replink().arg("demo").env("PATH", ""));
    assert!(demo.status.success(), "{}\n{}", demo.stdout, demo.stderr);
    for expected in [
        "MB/s",
        "replica 1 holds an identical copy",
        "replica 2 holds an identical copy",
        "an impostor without the key was rejected: unknown_key (7)",
        "a replica of another cluster was rejected: cluster_mismatch (2)",
        "a Prepare without a handshake was rejected: unknown_command (1)",
        "2 of 2 recorded handshakes were post-quantum",
        "an eavesdropper on the links of replica 0 reads nothing: the ",
        "all checks passed",
    ] {
        assert!(demo.stdout.contains(expected), "{expected} not in {}", demo.stdout);
    }
    let rate = demo.stdout.lines().find(|line| line.contains("MB/s")).unwrap();
    assert_eq!(rate.contains("cargo run --release -- demo"), cfg!(debug_assertions), "{rate}");
}

#[test]
fn replicates_any_file_in_frames_of_any_size() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input");
    for (size, frame_size, shards) in
        [(0, "64KiB", "1"), (1, "257B", "2"), (100_001, "4KiB", "3"), (3 << 20, "1MiB", "2")]
    {
        fs::write(&input, vec![0x5a; size]).unwrap();
        let demo = replink()
            .args([
                "demo",
                "--replicas",
                "2",
                "--frame-size",
                frame_size,
                "--shards",
                shards,
                "--driver",
                "poll",
                "--input",
            ])
            .arg(&input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn_guarded();
        let demo = Running::new(demo.unwrap()).finish();
        assert!(demo.status.success(), "{size} in {frame_size}: {}", demo.stderr);
        assert!(demo.stdout.contains(&format!("acknowledged {size} bytes")), "{}", demo.stdout);
    }
}

/// Shows that the eavesdropper check is real: on unsealed links it finds plaintext and fails the demo.
#[test]
fn eavesdropper_check_fails_on_unsealed_links() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input");
    for (size, seen) in [(100_001, "content of the file and frame headers"), (7, "frame headers")] {
        fs::write(&input, (0..=250u8).cycle().take(size).collect::<Vec<_>>()).unwrap();
        let demo = |sealed| {
            let arguments = ["demo", "--replicas", "2", "--sealed", sealed, "--input"];
            finish(replink().args(arguments).arg(&input))
        };
        let not_sealed = demo("off");
        assert_eq!(not_sealed.status.code(), Some(1), "{}", not_sealed.stdout);
        let expected = format!("demo failed: an eavesdropper on the links of replica 0 can read {seen}");
        assert!(not_sealed.stderr.contains(&expected), "{}", not_sealed.stderr);
        assert!(!not_sealed.stdout.contains("all checks passed"), "{}", not_sealed.stdout);
        assert!(demo("required").stdout.contains("reads nothing: the "));
    }
}

#[test]
fn invalid_arguments_are_refused() {
    for arguments in [["--driver", "tcp"], ["--shards", "0"], ["--replicas", "1"], ["--frame-size", "256B"]] {
        let demo = finish(replink().arg("demo").args(arguments));
        assert_eq!(demo.status.code(), Some(1), "{arguments:?}");
        assert!(demo.stderr.contains(arguments[0]), "{}", demo.stderr);
    }
}

#[test]
fn runs_on_io_uring() {
    if let Err(error) = SystemDriver::choose(DriverChoice::IoUring, Duration::ZERO, 1) {
        return skipped(error);
    }
    let demo = finish(replink().args(["demo", "--replicas", "2", "--driver", "io_uring"]));
    assert!(demo.status.success(), "{}", demo.stderr);
}

/// Runs the demo under a seccomp filter that denies these system calls.
#[cfg(target_os = "linux")]
fn demo_without(calls: &[&str], driver: &str) -> Finished {
    let mut demo = replink();
    demo.args(["demo", "--driver", driver]).stdout(Stdio::piped()).stderr(Stdio::piped());
    Running::new(Sandbox::denying(calls).spawn(&mut demo)).finish()
}

#[test]
#[cfg(target_os = "linux")]
fn forbidden_io_uring_is_reported_before_any_replica_starts() {
    let demo = demo_without(&["io_uring_setup"], "io_uring");
    assert_eq!(demo.status.code(), Some(1), "{}", demo.stderr);
    let expected =
        "demo failed: with --driver io_uring: io_uring can't be used here: Operation not permitted";
    assert!(demo.stderr.contains(expected), "{}", demo.stderr);
    assert!(!demo.stdout.contains("replicating"), "{}", demo.stdout);
}

#[test]
#[cfg(target_os = "linux")]
fn replicas_that_all_fail_to_start_give_their_reason() {
    // Only the replicas create a poller.
    let demo = demo_without(&["epoll_create1"], "poll");
    assert_eq!(demo.status.code(), Some(1), "{}", demo.stderr);
    assert!(demo.stderr.contains("Operation not permitted"), "{}", demo.stderr);
}

/// Uses a small tmpfs in a private mount namespace.
#[test]
fn full_disk_fails_the_demo_with_a_clear_message() {
    let directory = tempfile::tempdir().unwrap();
    let [input, disk] = ["input", "disk"].map(|name| directory.path().join(name));
    fs::File::create(&input).unwrap().set_len(8 << 20).unwrap();
    fs::create_dir(&disk).unwrap();
    let script = "mount -t tmpfs -o size=1m disk \"$TMPDIR\" || exit 99; exec \"$@\"";
    let mut demo = Command::new("unshare");
    demo.args(["--mount", "sh", "-c", script, "sh", env!("CARGO_BIN_EXE_replink"), "demo", "--input"]);
    demo.arg(&input).env("TMPDIR", &disk).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(demo) = demo.spawn_guarded() else { return skipped("unshare is not installed") };
    let demo = Running::new(demo).finish();
    if demo.status.code() == Some(99) || demo.stderr.starts_with("unshare:") {
        return skipped(format_args!("cannot mount a tmpfs (unshare, mount): {}", demo.stderr));
    }
    assert_eq!(demo.status.code(), Some(1), "{}", demo.stderr);
    assert!(demo.stderr.contains("can't write its copy: "), "{}", demo.stderr);
}
