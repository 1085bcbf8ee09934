//! Tests hot upgrades of real processes, started with the commands in `docs/operating.md`.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::nodes::prepare;
use replink_tests::packages::root;
use replink_tests::skip::skipped;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::config::Config;
use replink_transport::frame::{Command, ReplicaId};
use replink_transport::hand_off::Successor;
use replink_transport::node::{Event, Node, NodeOptions};

/// A replica process, killed on drop.
struct Replica(Guarded);

impl Replica {
    fn start(folder: &Path, takes_over: bool) -> Self {
        Self(Self::command(folder, takes_over).spawn_guarded().unwrap())
    }

    /// Builds the command that the manual gives for the first process, or for its successor.
    fn command(folder: &Path, takes_over: bool) -> Process {
        let page = fs::read_to_string(root().join("docs/operating.md")).unwrap();
        let (_, steps) = page.split_once("\n### Hot upgrade\n").unwrap();
        let commands = steps.lines().map(str::trim).filter(|line| line.starts_with("hot-upgrade "));
        let [first, next] = commands.collect::<Vec<_>>()[..] else {
            panic!("expected two commands: {steps}")
        };
        let command = if takes_over { next } else { first };
        let programs = Path::new(env!("CARGO_BIN_EXE_hot-upgrade")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut shell = Process::new("sh");
        shell.args(["-c", &format!("exec {command}")]).current_dir(folder).env("PATH", path).env("id", "1");
        shell.stdout(Stdio::piped());
        shell
    }

    fn wait_until_running(&mut self) {
        let mut word = String::new();
        BufReader::new(self.0.stdout.take().unwrap()).read_line(&mut word).unwrap();
        assert_eq!(word, "running\n");
    }

    fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

/// Writes the key and configuration of a two-replica cluster in which replica 0 is at `other`.
fn configure(folder: &Path, other: SocketAddr) {
    let key = folder.join("cluster.key");
    fs::write(&key, "a-secret-for-this-test-32-bytes-or-more").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let own = free_addresses(1)[0];
    let toml = format!(
        "[cluster]\nname = \"orders\"\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\n\
         [cluster.link]\nreconnect_max = \"100ms\"\n\
         [[cluster.nodes]]\nid = 0\naddress = \"{other}\"\n[[cluster.nodes]]\nid = 1\naddress = \"{own}\"\n"
    );
    fs::write(folder.join("cluster.toml"), toml).unwrap();
}

#[test]
fn a_replica_that_was_killed_starts_again() {
    with_watchdog(|| {
        let folder = tempfile::tempdir().unwrap();
        configure(folder.path(), free_addresses(1)[0]);
        for _ in 0..2 {
            Replica::start(folder.path(), false).wait_until_running(); // dropping it kills it
        }
    });
}

/// The containers of a pod share a user and a network, but not their process IDs. The kernel then reports the
/// ID of the process at the other end of the Unix socket as 0.
#[test]
fn a_successor_in_another_pid_namespace_takes_over() {
    let container = |folder: &Path| {
        let mut unshare = Process::new("unshare");
        unshare.args(["--map-root-user", "--pid", "--fork", "--kill-child"]).current_dir(folder);
        unshare.stdout(Stdio::piped());
        unshare
    };
    let folder = tempfile::tempdir().unwrap();
    if !container(folder.path()).arg("true").output_guarded().is_ok_and(|output| output.status.success()) {
        return skipped("cannot create a PID namespace (needs unshare)");
    }
    with_watchdog(move || {
        configure(folder.path(), free_addresses(1)[0]);
        let start = |arguments: &[&str]| {
            let mut command = container(folder.path());
            command.args([env!("CARGO_BIN_EXE_hot-upgrade"), "cluster.toml", "1", "upgrade.sock"]);
            let mut replica = Replica(command.args(arguments).spawn_guarded().unwrap());
            replica.wait_until_running();
            replica
        };
        let mut predecessor = start(&[]);
        let mut successor = start(&["take-over"]);
        assert!(predecessor.0.wait().unwrap().success());
        assert!(successor.is_running());
    });
}

/// A successor with a different key cannot take the links, and their loss must be reported.
#[test]
fn lost_links_are_reported() {
    with_watchdog(|| {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        configure(folder.path(), listener.local_addr().unwrap());
        let config = Config::load(folder.path().join("cluster.toml")).unwrap();
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listener).unwrap();
        let mut shard = node.into_shards(1).unwrap().remove(0);
        let mut running = Replica::command(folder.path(), false);
        let mut running = Replica(running.stderr(Stdio::piped()).spawn_guarded().unwrap());
        running.wait_until_running();
        let (handle, mut has_answered) = (shard.handle(), false);
        while !has_answered {
            let mut events = shard.poll(Some(Duration::from_millis(5))).unwrap();
            while let Some(event) = events.next() {
                match event {
                    Event::Up(_) => drop(handle.send(ReplicaId(1), &prepare(1, 0), Bytes::new()).unwrap()),
                    Event::Frame { .. } => has_answered = true,
                    _ => {}
                }
            }
        }
        fs::write(folder.path().join("cluster.key"), "another-secret-for-this-test-32-bytes-or-more")
            .unwrap();
        Replica::start(folder.path(), true).wait_until_running();
        let mut stderr = String::new();
        running.0.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        assert_eq!(stderr.lines().last(), Some("hot-upgrade: 0 links handed off, 1 lost"));
        assert!(running.0.wait().unwrap().success());
    });
}

/// The predecessor has given up its node, so it must exit with an error for its supervisor to restart it.
#[test]
fn the_predecessor_exits_if_its_successor_dies_during_the_hand_off() {
    with_watchdog(|| {
        let folder = tempfile::tempdir().unwrap();
        configure(folder.path(), free_addresses(1)[0]);
        let mut running = Replica::start(folder.path(), false);
        running.wait_until_running();
        let mut stream = UnixStream::connect(folder.path().join("upgrade.sock")).unwrap();
        // Accept the node message and the listener message (docs/internals/hand-off.md), then disconnect.
        Successor::begin(&stream, test_deadline()).unwrap();
        stream.write_all(&[0; 8]).unwrap();
        stream.read_exact(&mut [0; 16]).unwrap();
        stream.write_all(&[0; 8]).unwrap();
        drop(stream);
        let deadline = test_deadline();
        while running.is_running() {
            assert!(Instant::now() < deadline, "the process keeps running without a node");
            thread::sleep(Duration::from_millis(10));
        }
        assert!(!running.0.wait().unwrap().success());
    });
}

/// Under load, the peer sees a single link, and each Prepare is acknowledged once and in order.
#[test]
fn the_peer_does_not_notice_three_upgrades() {
    with_watchdog(|| {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        configure(folder, listener.local_addr().unwrap());
        let config = Config::load(folder.join("cluster.toml")).unwrap();
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listener).unwrap();
        let mut shard = node.into_shards(1).unwrap().remove(0);

        let mut running = Replica::start(folder, false);
        running.wait_until_running();
        let mut next = None;
        let (mut sent, mut acknowledged, mut ups, mut upgrades) = (0u32, 0u32, 0, 0);
        let (mut chain, mut expected) = ([0u8; 32], std::collections::VecDeque::new());
        let mut enough = 2000;
        let deadline = Instant::now() + Duration::from_secs(200);
        while upgrades < 3 || acknowledged < sent || sent < enough {
            assert!(
                Instant::now() < deadline,
                "sent {sent}, acknowledged {acknowledged}, upgrades {upgrades}"
            );
            // Keep up to 256 frames in flight.
            while ups == 1 && sent - acknowledged < 256 && (upgrades < 3 || sent < enough) {
                let body = vec![u8::try_from(sent % 256).unwrap(); (sent as usize * 31) % 20_000];
                let header = prepare(sent + 1, body.len());
                if shard.send(ReplicaId(1), &header, Bytes::from(body.clone())).is_err() {
                    break;
                }
                sent += 1;
                let mut hasher = blake3::Hasher::new();
                hasher.update(&chain).update(header.bytes()).update(&body);
                chain = hasher.finalize().into();
                expected.push_back(chain);
            }
            let mut events = shard.poll(Some(Duration::from_millis(5))).unwrap();
            while let Some(event) = events.next() {
                match event {
                    Event::Up(_) => ups += 1,
                    Event::Frame { frame, .. } => {
                        acknowledged += 1;
                        let header = frame.header();
                        assert_eq!(header.command, Command::PREPARE_OK);
                        assert_eq!(header.view.get(), acknowledged);
                        assert_eq!(header.reserved_command[..32], expected.pop_front().unwrap());
                        let count = u64::from(acknowledged).to_le_bytes();
                        assert_eq!(header.reserved_command[32..40], count);
                    }
                    Event::Down(down) => panic!("the peer noticed: {down:?}"),
                    _ => {}
                }
            }
            assert!(ups <= 1, "the link was replaced");
            match &mut next {
                None if upgrades < 3 && acknowledged > 500 * (upgrades + 1) => {
                    next = Some(Replica::start(folder, true));
                }
                Some(_) if !running.is_running() => {
                    assert!(running.0.wait().unwrap().success());
                    running = next.take().unwrap();
                    running.wait_until_running();
                    upgrades += 1;
                    enough = acknowledged + 2000;
                }
                _ => {}
            }
        }
        assert_eq!((ups, upgrades), (1, 3));
        assert!(acknowledged > 2000);
    });
}
