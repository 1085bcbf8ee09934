//! Tests `replink demo`, including its handling of a full disk, signals and a killed replica.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::process::{Running, TEST_TIMEOUT, finish, replink};
use replink_tests::skip::skipped;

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
        "an eavesdropper on the links of replica 0 reads nothing: the ",
        "all checks passed",
    ] {
        assert!(demo.stdout.contains(expected), "{expected} not in {}", demo.stdout);
    }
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
            .spawn();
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

/// An unavailable driver must be reported before any replica starts.
#[test]
fn io_uring_works_or_is_reported_as_unavailable() {
    let demo = finish(replink().args(["demo", "--replicas", "2", "--driver", "io_uring"]));
    if !demo.status.success() {
        assert!(demo.stderr.contains("demo failed: with --driver io_uring: "), "{}", demo.stderr);
        assert!(!demo.stdout.contains("replicating"), "{}", demo.stdout);
    }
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
    // If the demo hangs, the PID namespace ensures that its replicas are killed with it.
    demo.args(["--mount", "--pid", "--fork", "--kill-child"]);
    demo.args(["sh", "-c", script, "sh", env!("CARGO_BIN_EXE_replink"), "demo", "--input"]);
    demo.arg(&input).env("TMPDIR", &disk).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(demo) = demo.spawn() else { return skipped("unshare is not installed") };
    let began = Instant::now();
    let demo = Running::new(demo).finish();
    if demo.status.code() == Some(99) || demo.stderr.starts_with("unshare:") {
        return skipped(format_args!("cannot mount a tmpfs (unshare, mount): {}", demo.stderr));
    }
    assert_eq!(demo.status.code(), Some(1), "{}", demo.stderr);
    assert!(demo.stderr.contains("can't write its copy: "), "{}", demo.stderr);
    assert!(began.elapsed() < TEST_TIMEOUT, "it must not hang");
}

/// Returns the PID and command line of each child of `parent`.
fn children(parent: u32) -> Vec<(u32, Vec<String>)> {
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let read = |id: u32| {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The command name is in parentheses and may contain any character. The state and parent PID follow
        // it.
        let is_child = stat.rsplit(") ").next()?.split(' ').nth(1)?.parse() == Ok(parent);
        let line = fs::read(format!("/proc/{id}/cmdline")).ok()?;
        let words = line.split(|&byte| byte == 0).map(|word| String::from_utf8_lossy(word).into_owned());
        is_child.then(|| (id, words.collect()))
    };
    entries.filter_map(|entry| read(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Waits until the backup has started writing, and returns its PID.
fn wait_for_backup(demo: u32, replica: &str) -> u32 {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let after = |words: &[String], option: &str| {
        words.iter().position(|word| word == option).map(|at| words[at + 1].clone())
    };
    while Instant::now() < deadline {
        for (id, words) in children(demo) {
            let output = after(&words, "--output").map(PathBuf::from);
            let written = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
            if after(&words, "--replica-id").as_deref() == Some(replica)
                && output.is_some_and(|output| written(&output) > 0)
            {
                return id;
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("replica {replica} did not begin to write");
}

#[test]
fn sigterm_stops_the_demo_and_removes_its_processes_and_files() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input");
    fs::File::create(&input).unwrap().set_len(1 << 30).unwrap();
    let temporary = directory.path().join("temporary");
    fs::create_dir(&temporary).unwrap();
    let demo = replink()
        .args(["demo", "--frame-size", "4KiB", "--input"])
        .arg(&input)
        .env("TMPDIR", &temporary)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let demo = Running::new(demo.unwrap());
    let id = demo.id();
    wait_for_backup(id, "1");
    demo.signal("TERM");
    let demo = demo.finish();
    assert_eq!(demo.status.code(), Some(1));
    assert!(demo.stderr.contains("interrupted"), "{}", demo.stderr);
    assert_eq!(children(id), [], "a process was left behind");
    assert_eq!(fs::read_dir(temporary).unwrap().count(), 0, "the key directory was left behind");
}

#[test]
fn killed_backup_fails_the_demo_with_a_clear_message() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input");
    // A sparse file uses no disk space, but takes long enough to replicate.
    fs::File::create(&input).unwrap().set_len(1 << 30).unwrap();
    let demo = replink()
        .args(["demo", "--frame-size", "4KiB", "--input"])
        .arg(&input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let demo = Running::new(demo.unwrap());
    let id = demo.id();
    let backup = wait_for_backup(id, "2");
    assert!(Command::new("kill").args(["-KILL", &backup.to_string()]).status().unwrap().success());
    let killed = Instant::now();
    let demo = demo.finish();
    assert_eq!(demo.status.code(), Some(1));
    assert!(killed.elapsed() < TEST_TIMEOUT, "it must not hang");
    assert!(demo.stderr.contains("replica 2 ended unexpectedly"), "{}", demo.stderr);
    assert!(demo.stderr.contains("signal: 9"), "{}", demo.stderr);
    assert_eq!(children(id), [], "a process was left behind");
}
