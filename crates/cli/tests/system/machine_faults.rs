//! Faults on a replica's own host: a stopped or killed process, a full disk, unread output, and limits on
//! descriptors and memory. Each test runs its own cluster on simulated hosts.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use replink_tests::children::Guard;

use crate::support::deployment::{Deployment, Plan, SERVED, TARGET, TARGET_LINKS, assert_logged, in_network};
use crate::support::load::Shape;
use crate::support::process::Running;

/// All links except the one between replica 0 and the target replica.
const ALL_BUT_ONE: [(u8, u8); 5] = [(0, 1), (0, 3), (1, 2), (1, 3), (2, 3)];

/// Changes a resource limit of a running replica.
fn limit(replica: &Running, what: &str) {
    let mut prlimit = Command::new("prlimit");
    assert!(
        prlimit.args(["--pid", &replica.id().to_string(), what]).status_guarded().unwrap().success(),
        "{what}"
    );
}

#[test]
fn frozen_replica_is_detected_and_reconnects() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        cluster.replica(TARGET).signal("STOP");
        for at in [1, 3] {
            cluster.expect_down(at, TARGET, &["silent"]);
        }
        // The frozen replica's kernel still accepts connections.
        let unreachable = cluster.expect(1, "unreachable", |event| event["peer"] == TARGET);
        assert_eq!(unreachable["reason"], "silent", "{unreachable}");
        cluster.expect_others_to_progress();
        cluster.replica(TARGET).signal("CONT");
        cluster.expect_down(TARGET, 1, &["silent", "ended", "reset", "superseded"]);
        cluster.expect_links(&TARGET_LINKS);
        let (_, outputs) = cluster.end(&TARGET_LINKS);
        assert_logged(&outputs[&1].stderr, &["WARN", "peer=2", "the peer's process hangs"]);
    });
}

#[test]
fn killed_replica_is_detected_and_reconnects() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        cluster.replica(TARGET).signal("KILL");
        for at in [1, 3] {
            cluster.expect_down(at, TARGET, &["ended", "reset"]);
        }
        let unreachable = cluster.expect(1, "unreachable", |event| event["peer"] == TARGET);
        assert_eq!(unreachable["reason"], "refused", "{unreachable}");
        cluster.expect_others_to_progress();
        cluster.restart(TARGET);
        cluster.expect_links(&TARGET_LINKS);
        let (_, outputs) = cluster.end(&TARGET_LINKS);
        assert_logged(&outputs[&1].stderr, &["WARN", "peer=2", "is the peer started"]);
    });
}

/// Without descriptors a replica can neither accept nor dial, but its existing links stay up.
#[test]
fn replica_recovers_from_descriptor_exhaustion() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        limit(cluster.replica(TARGET), "--nofile=3:");
        for id in [1, 3] {
            cluster.replica(id).signal("KILL");
            cluster.expect_down(TARGET, id, &["ended", "reset"]);
            cluster.restart(id);
        }
        let unreachable = cluster.expect(TARGET, "unreachable", |event| event["reason"] == "descriptors");
        assert_eq!(unreachable["peer"], 3, "{unreachable}");
        cluster.expect(TARGET, "warning", |event| event["kind"] == "accept");
        cluster.expect_acknowledgements(&[TARGET], 32);
        limit(cluster.replica(TARGET), "--nofile=1000:");
        cluster.expect_links(&ALL_BUT_ONE);
        let (_, outputs) = cluster.end(&ALL_BUT_ONE);
        assert_logged(
            &outputs[&TARGET].stderr,
            &["WARN", "peer=3", "raise this process's limit of open files"],
        );
        assert_logged(&outputs[&TARGET].stderr, &["can't accept connections"]);
    });
}

/// Once the disk has space again, the log reports how many lines were dropped.
#[test]
fn full_log_disk_does_not_affect_links() {
    in_network(|router| {
        let disk = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=64k", "disk"]).arg(disk.path());
        assert!(mount.status_guarded().unwrap().success());
        let (log, filling) = (disk.path().join("log"), disk.path().join("filling"));
        let start = |id, command: &mut Command| {
            if id != TARGET {
                return Running::listening(command);
            }
            let log = File::options().create(true).append(true).open(&log).unwrap();
            let child =
                command.env("REPLINK_LOG", "trace").stderr(log).stdout(Stdio::piped()).spawn_guarded();
            Running::new(child.unwrap())
        };
        let mut cluster = Deployment::start(router, &Plan { start: &start, ..Plan::default() });
        let full = fs::write(&filling, vec![0; 64 << 10]).unwrap_err();
        assert_eq!(full.kind(), ErrorKind::StorageFull);
        // Each SIGHUP produces log lines.
        cluster.wait_until("lines are dropped", |all| {
            all.replica(TARGET).signal("HUP");
            all.metrics(TARGET).get("replink_log_lines_dropped_total") > 0.0
        });
        fs::remove_file(&filling).unwrap();
        cluster.wait_until("the log reports the dropped lines", |all| {
            all.replica(TARGET).signal("HUP");
            fs::read_to_string(&log).unwrap().contains("log lines were dropped")
        });
        cluster.end(&[]);
        assert!(Command::new("umount").arg(disk.path()).status_guarded().unwrap().success());
    });
}

/// Once the reader resumes, a warning reports the dropped events.
#[test]
fn stalled_event_reader_does_not_affect_links() {
    in_network(|router| {
        let start = |_, command: &mut Command| Running::listening(command.arg("--print-frames"));
        let load = Shape { body_max: 100, in_flight_max: 64, interval: Duration::from_millis(5) };
        let mut cluster = Deployment::start(router, &Plan { start: &start, load, ..Plan::default() });
        let reader = Arc::clone(&cluster.replica(TARGET).reader);
        let stuck = reader.lock().unwrap();
        cluster.wait_until("events are dropped", |all| {
            all.metrics(TARGET).get("replink_events_dropped_total") > 0.0
        });
        cluster.expect_acknowledgements(&[TARGET], 2 * load.in_flight_max as u64);
        drop(stuck);
        cluster.expect(TARGET, "warning", |event| event["kind"] == "events_dropped");
        cluster.end(&[]);
    });
}

/// Limits each replica to the memory that `docs/performance.md` states, under a load of large frames.
#[test]
fn large_frames_fit_in_the_expected_memory() {
    in_network(|router| {
        // 7 MB, plus 2 MiB and one frame for each of three links.
        const BODY_MAX: usize = 4 << 20;
        const MEMORY: usize = 7_000_000 + 3 * ((2 << 20) + BODY_MAX);
        let start = |_, command: &mut Command| {
            let mut limited = Command::new("prlimit");
            limited.arg(format!("--data={MEMORY}")).arg(command.get_program()).args(command.get_args());
            limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
            Running::listening(limited.stdin(Stdio::null()))
        };
        let load = Shape { body_max: BODY_MAX, in_flight_max: 8, interval: Duration::from_millis(500) };
        let mut cluster = Deployment::start(router, &Plan { start: &start, load, ..Plan::default() });
        // Bodies grow with their sequence number. These three waits take them up to `BODY_MAX`.
        cluster.expect_acknowledgements(&SERVED, 16);
        cluster.end(&[]);
    });
}
