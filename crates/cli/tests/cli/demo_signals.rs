//! Tests that `replink demo` leaves no process behind when it or one of its replicas is killed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::thread;

use replink_tests::children::{Guard, Guarded};
use replink_tests::process::{children_of, is_running};
use replink_tests::shard_threads::wait_until;
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use crate::support::process::{pid, replink};

/// A demo that cannot finish. Replica 0 has a link to replica 1, and waits for replica 2, which is blocked.
struct HeldDemo {
    demo: Guarded,
    /// The PID of each replica.
    replicas: [u32; 3],
    /// The demo's `TMPDIR`.
    temporary: TempDir,
    /// Holds the demo's input and stderr.
    files: TempDir,
}

impl HeldDemo {
    fn start() -> Self {
        let [temporary, files] = [(); 2].map(|()| TempDir::new().unwrap());
        let [input, log] = ["input", "log"].map(|name| files.path().join(name));
        fs::write(&input, "some content").unwrap();
        // The demo prints a line after it creates its directory and before it starts a replica. A full stdout
        // stops it there.
        let (stdout, mut printed) = UnixStream::pair().unwrap();
        stdout.set_nonblocking(true).unwrap();
        while (&stdout).write(&[0; 4096]).is_ok() {}
        stdout.set_nonblocking(false).unwrap();
        let mut command = replink();
        command
            .args(["demo", "--input"])
            .arg(input)
            .env("TMPDIR", temporary.path())
            .env("REPLINK_LOG", "info");
        command.stdout(OwnedFd::from(stdout)).stderr(File::create(&log).unwrap());
        let demo = command.spawn_guarded().unwrap();
        let directory = || fs::read_dir(temporary.path()).unwrap().next();
        wait_until("the demo has a directory", || directory().is_some());

        // Replica 2 blocks when it opens its copy, because this FIFO has no reader.
        let copy = directory().unwrap().unwrap().path().join("copy-2");
        assert!(Command::new("mkfifo").arg(copy).status().unwrap().success());
        thread::spawn(move || io::copy(&mut printed, &mut io::sink()));
        wait_until("both ends have logged the link", || {
            fs::read_to_string(&log).unwrap().matches("link up").count() >= 2
        });
        let children = children_of(demo.id());
        let replicas = ["0", "1", "2"].map(|replica| {
            let is_replica =
                |words: &[String]| words.windows(2).any(|pair| pair == ["--replica-id", replica]);
            children.iter().find(|(_, words)| is_replica(words)).unwrap().0
        });
        Self { demo, replicas, temporary, files }
    }

    /// Waits for the demo to fail, checks that it has cleaned up, and returns its stderr.
    fn failure(mut self) -> String {
        assert_eq!(self.demo.wait().unwrap().code(), Some(1));
        assert_eq!(self.replicas.map(is_running), [false; 3], "a process was left behind");
        assert_eq!(fs::read_dir(self.temporary.path()).unwrap().count(), 0, "the key was left behind");
        fs::read_to_string(self.files.path().join("log")).unwrap()
    }
}

fn send(signal: Signal, process: u32) {
    kill_process(pid(process), signal).unwrap();
}

#[test]
fn sigterm_stops_the_demo_and_removes_its_processes_and_files() {
    let held = HeldDemo::start();
    send(Signal::TERM, held.demo.id());
    let stderr = held.failure();
    assert!(stderr.contains("interrupted"), "{stderr}");
}

/// The demo must report the dead backup, and not the link that replica 0 loses as a result.
#[test]
fn killed_backup_fails_the_demo_with_a_clear_message() {
    let held = HeldDemo::start();
    send(Signal::KILL, held.replicas[1]);
    let stderr = held.failure();
    assert!(stderr.contains("replica 1 ended unexpectedly") && stderr.contains("signal: 9"), "{stderr}");
}

#[test]
fn replicas_exit_when_the_demo_is_killed() {
    let held = HeldDemo::start();
    send(Signal::KILL, held.demo.id());
    wait_until("the replicas have exited", || !held.replicas.into_iter().any(is_running));
}
