//! Tests that the unit in `deploy/systemd` is valid and hardened, and that a replica works within its
//! restrictions.

use std::fs;
use std::process::{Command, Stdio};

use crate::support::cluster::Cluster;
use crate::support::process::Running;
use crate::support::sandbox::Sandbox;
use crate::support::unit::{self, Manager};
use replink_tests::children::Guard;
use replink_tests::fixtures::SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::skipped;

/// Runs `systemd-analyze` and returns its success and output, or `None` if it is not installed.
fn analyze(arguments: &[&str]) -> Option<(bool, String)> {
    let output =
        match Command::new("systemd-analyze").args(arguments).env("SYSTEMD_COLORS", "0").output_guarded() {
            Ok(output) => output,
            Err(error) => {
                skipped(format_args!("systemd-analyze can't be run here: {error}"));
                return None;
            }
        };
    let text = [output.stdout, output.stderr].concat();
    Some((output.status.success(), String::from_utf8(text).unwrap()))
}

#[test]
fn unit_is_valid_and_has_a_low_exposure_score() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("replink@.service");
    // The binary is not installed at the unit's path.
    let unit = unit::text().replace("/usr/bin/replink", env!("CARGO_BIN_EXE_replink"));
    fs::write(&path, unit).unwrap();
    let path = path.to_str().unwrap();
    let Some((valid, report)) = analyze(&["verify", "--man=no", path]) else { return };
    assert!(valid && !report.contains("replink@"), "{report}");
    let (tight, report) =
        analyze(&["security", "--no-pager", "--offline=true", "--threshold=19", path]).unwrap();
    assert!(tight, "above 1.9: {report}");
    assert!(report.contains("Overall exposure level"), "{report}");
}

/// Returns every system call that the unit's filter allows.
fn allowed_calls(unit: &str) -> Option<Vec<String>> {
    let calls_of = |group: &str| -> Option<Vec<String>> {
        let (known, text) = analyze(&["syscall-filter", "--no-pager", group])?;
        assert!(known, "{text}");
        let names =
            text.lines().skip(1).map(str::trim).filter(|name| !name.starts_with('#') && !name.is_empty());
        let mut calls = Vec::new();
        for name in names {
            if name.starts_with('@') {
                calls.extend(allowed_calls(&format!("SystemCallFilter={name}"))?);
            } else {
                calls.push(name.to_owned());
            }
        }
        Some(calls)
    };
    let mut allowed = Vec::new();
    for filter in unit::settings(unit, "SystemCallFilter") {
        let denied = filter.strip_prefix('~');
        for group in denied.unwrap_or(&filter).split(' ') {
            let calls = calls_of(group)?;
            if denied.is_some() {
                allowed.retain(|call| !calls.contains(call));
            } else {
                allowed.extend(calls);
            }
        }
    }
    Some(allowed)
}

#[test]
fn service_notifies_systemd_of_its_state() {
    let cluster = Cluster::new("", "");
    fs::create_dir(cluster.path("keys")).unwrap();
    cluster.write_secret("keys/cluster.key", SECRET);
    let by_credential = "shared_secret_file = \"$CREDENTIALS_DIRECTORY/keys_cluster.key\"";
    cluster.write_config(by_credential, "");

    let folder = cluster.path("");
    let mut command = unit::command(1, &folder, free_addresses(1)[0]);
    let manager = Manager::of(&mut command, &folder);
    command.env("WATCHDOG_USEC", "400000").stdout(Stdio::piped()).stderr(Stdio::piped());
    let allowed = allowed_calls(&unit::text());
    let child = match &allowed {
        Some(calls) => {
            let calls: Vec<&str> = calls.iter().map(String::as_str).collect();
            assert!(calls.contains(&"recvmsg") && !calls.contains(&"setuid"), "{calls:?}");
            Sandbox::allowing(&calls).spawn(&mut command)
        }
        None => command.spawn_guarded().unwrap(),
    };
    let mut serve = Running::new(child);
    serve.event("listening");
    manager.expect("READY=1", "WATCHDOG=1");
    for _ in 0..3 {
        manager.expect("WATCHDOG=1", "");
    }
    cluster.write_config(by_credential, "heartbeat_interval = \"500ms\"");
    serve.signal("HUP");
    let reloading = manager.expect("RELOADING=1", "WATCHDOG=1");
    assert!(reloading.contains("\nMONOTONIC_USEC="), "{reloading}");
    manager.expect("READY=1", "WATCHDOG=1");
    assert_eq!(serve.event("reloaded")["changed"][0], "cluster.link.heartbeat_interval");
    // `systemctl reload` succeeds even for an invalid file, so the error must appear in `systemctl status`.
    cluster.write_config(by_credential, "heartbeat_interval = \"soon\"");
    serve.signal("HUP");
    manager.expect("RELOADING=1", "WATCHDOG=1");
    let refused = manager.expect("READY=1", "WATCHDOG=1");
    assert!(
        refused.contains("\nSTATUS=not reloaded, the previous configuration stays active: "),
        "{refused}"
    );
    assert!(refused.contains("heartbeat_interval") && refused.lines().count() == 2, "{refused}");
    serve.signal("TERM");
    manager.expect("STOPPING=1", "WATCHDOG=1");
    let finished = serve.finish();
    assert!(finished.status.success(), "{}", finished.stderr);
    // The replica might tolerate a blocked system call, so check the log. Some machines disable io_uring
    // globally.
    let mut problems = finished.stderr.lines().filter(|line| line.contains("not permitted"));
    assert!(problems.all(|line| line.contains("io_uring can't be used")), "{}", finished.stderr);
}

/// journald reads 0 in either setting as "use the default", which drops events after 10,000 in 30 seconds.
#[test]
fn log_rate_limit_is_far_above_the_default() {
    let number = |name: &str| -> u64 {
        let [value] = &unit::settings(&unit::text(), name)[..] else { panic!("expected one {name}") };
        value.trim_end_matches('s').parse().unwrap()
    };
    let (seconds, burst) = (number("LogRateLimitIntervalSec"), number("LogRateLimitBurst"));
    assert!(seconds > 0 && burst / seconds >= 10_000, "{burst} lines in {seconds} s");
}
