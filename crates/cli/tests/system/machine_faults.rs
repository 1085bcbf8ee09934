//! What a replica's own machine does to it: it is stopped or killed, its disk is full, nobody reads what it tells, files
//! and memory are short. Each test has a cluster of its own, on machines of its own.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::support::deployed::{BACK, Deployed, ITS_LINKS, Plan, TROUBLED, assert_logged, in_network};
use crate::support::load::Shape;
use crate::support::process::Running;

/// Everything that is not a link of the replica in trouble with replica 0.
const ALL_BUT_ONE: [(u8, u8); 5] = [(0, 1), (0, 3), (1, 2), (1, 3), (2, 3)];

/// A limit of a process that runs.
fn limit(replica: &Running, what: &str) {
    let mut prlimit = Command::new("prlimit");
    assert!(prlimit.args(["--pid", &replica.id().to_string(), what]).status().unwrap().success(), "{what}");
}

#[test]
fn a_replica_is_frozen() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan::default());
        cluster.replica(TROUBLED).signal("STOP");
        for at in [1, 3] {
            cluster.expect_down(at, TROUBLED, &["silent"]);
        }
        // Its machine still takes connections.
        let unreachable = cluster.expect(1, "unreachable", |event| event["peer"] == TROUBLED);
        assert_eq!(unreachable["reason"], "silent", "{unreachable}");
        cluster.replica(TROUBLED).signal("CONT");
        cluster.expect_down(TROUBLED, 1, &["silent", "ended", "reset", "superseded"]);
        cluster.expect_links(&ITS_LINKS, BACK);
        let (_, told) = cluster.end(&ITS_LINKS);
        assert_logged(&told[&1].stderr, &["WARN", "peer=2", "the peer's process hangs"]);
    });
}

#[test]
fn a_replica_is_killed() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan::default());
        cluster.replica(TROUBLED).signal("KILL");
        for at in [1, 3] {
            cluster.expect_down(at, TROUBLED, &["ended", "reset"]);
        }
        let unreachable = cluster.expect(1, "unreachable", |event| event["peer"] == TROUBLED);
        assert_eq!(unreachable["reason"], "refused", "{unreachable}");
        cluster.restart(TROUBLED);
        cluster.expect_links(&ITS_LINKS, BACK);
        let (_, told) = cluster.end(&ITS_LINKS);
        assert_logged(&told[&1].stderr, &["WARN", "peer=2", "is the peer started"]);
    });
}

/// No file can be opened: nobody gets in and nobody is dialed, and the links that are there stay.
#[test]
fn files_run_out() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan::default());
        limit(cluster.replica(TROUBLED), "--nofile=3:");
        for id in [1, 3] {
            cluster.replica(id).signal("KILL");
            cluster.expect_down(TROUBLED, id, &["ended", "reset"]);
            cluster.restart(id);
        }
        let unreachable = cluster.expect(TROUBLED, "unreachable", |event| event["reason"] == "descriptors");
        assert_eq!(unreachable["peer"], 3, "{unreachable}");
        cluster.expect(TROUBLED, "warning", |event| event["kind"] == "accept");
        limit(cluster.replica(TROUBLED), "--nofile=1000:");
        cluster.expect_links(&ALL_BUT_ONE, BACK);
        let (_, told) = cluster.end(&ALL_BUT_ONE);
        assert_logged(
            &told[&TROUBLED].stderr,
            &["WARN", "peer=3", "raise this process's limit of open files"],
        );
        assert_logged(&told[&TROUBLED].stderr, &["can't accept connections"]);
    });
}

/// The disk is full that a replica writes its log to. No link feels it, and when there is room again the log says how
/// much is missing.
#[test]
fn the_disk_of_a_log_is_full() {
    in_network(|router| {
        let disk = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=64k", "disk"]).arg(disk.path());
        assert!(mount.status().unwrap().success());
        let (log, filling) = (disk.path().join("log"), disk.path().join("filling"));
        let start = |id, command: &mut Command| {
            if id != TROUBLED {
                return Running::listening(command);
            }
            let log = File::options().create(true).append(true).open(&log).unwrap();
            let child = command.env("REPLINK_LOG", "trace").stderr(log).stdout(Stdio::piped()).spawn();
            Running::new(child.unwrap())
        };
        let mut cluster = Deployed::start(router, &Plan { start: &start, ..Plan::default() });
        let full = fs::write(&filling, vec![0; 64 << 10]).unwrap_err();
        assert_eq!(full.kind(), ErrorKind::StorageFull);
        // Each time there is something to log.
        cluster.wait_until("lines are dropped", |all| {
            all.replica(TROUBLED).signal("HUP");
            all.metrics(TROUBLED).get("replink_log_lines_dropped_total") > 0.0
        });
        fs::remove_file(&filling).unwrap();
        cluster.wait_until("it is told how many", |all| {
            all.replica(TROUBLED).signal("HUP");
            fs::read_to_string(&log).unwrap().contains("log lines were dropped")
        });
        cluster.end(&[]);
        assert!(Command::new("umount").arg(disk.path()).status().unwrap().success());
    });
}

/// Whoever reads what a replica tells does not go on. No link feels it, and the reader is told later what it has missed.
#[test]
fn a_reader_is_stuck() {
    in_network(|router| {
        let start = |_, command: &mut Command| Running::listening(command.arg("--print-frames"));
        let load = Shape { body_max: 100, under_way_max: 64, rest: Duration::from_millis(5) };
        let mut cluster = Deployed::start(router, &Plan { start: &start, load, ..Plan::default() });
        let reader = Arc::clone(&cluster.replica(TROUBLED).reader);
        let stuck = reader.lock().unwrap();
        cluster.wait_until("events are dropped", |all| {
            all.metrics(TROUBLED).get("replink_events_dropped_total") > 0.0
        });
        drop(stuck);
        cluster.expect(TROUBLED, "warning", |event| event["kind"] == "events_dropped");
        cluster.end(&[]);
    });
}

/// A replica has as much memory as docs/deployment.md says that it takes, and large frames come all the time.
#[test]
fn memory_is_short() {
    in_network(|router| {
        // 7 MB, and for each of three links 2 MiB and a frame.
        const BODY_MAX: usize = 4 << 20;
        const MEMORY: usize = 7_000_000 + 3 * ((2 << 20) + BODY_MAX);
        let start = |_, command: &mut Command| {
            let mut limited = Command::new("prlimit");
            limited.arg(format!("--data={MEMORY}")).arg(command.get_program()).args(command.get_args());
            limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
            Running::listening(limited.stdin(Stdio::null()))
        };
        let load = Shape { body_max: BODY_MAX, under_way_max: 8, rest: Duration::from_millis(500) };
        let cluster = Deployed::start(router, &Plan { start: &start, load, ..Plan::default() });
        thread::sleep(Duration::from_secs(4));
        let (report, _) = cluster.end(&[]);
        assert!(report.acknowledged > 50, "{}", report.acknowledged);
    });
}
