//! Operates three `vsr` processes with the `replink` command and with signals.
#![cfg(target_os = "linux")] // Elsewhere, the command cannot find a replica's process.

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::build_cli;
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::SECRET_VARIABLE;
use rustix::process::{Pid, Signal, kill_process};
use vsr::{GROUPS, GroupId, Operation};

/// The configuration without its roster. No pause of a busy machine reaches its timeouts.
const CONFIG: &str = r#"[cluster]
name = "vsr"
[cluster.auth]
shared_secret_file = "old.key"
handshake_timeout = "1h"
[cluster.link]
lanes = 2
heartbeat_timeout = "1h"
"#;

/// Each replica has two lanes to each of two peers.
const LINKS: u64 = 4;

struct Replica {
    process: Guarded,
    output: PathBuf,
    metrics: SocketAddr,
    /// A stand-in for the service manager.
    systemd: UnixDatagram,
}

impl Replica {
    fn start(directory: &Path, id: u8) -> Self {
        let metrics = free_addresses(1)[0];
        let output = directory.join(format!("{id}.out"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_vsr"));
        command.args(["replica", "cluster.toml", &id.to_string(), "new", "--metrics", &metrics.to_string()]);
        command.current_dir(directory).env_remove(SECRET_VARIABLE).stdout(File::create(&output).unwrap());
        command.stderr(File::create(output.with_extension("log")).unwrap());
        let socket = output.with_extension("notify");
        let systemd = UnixDatagram::bind(&socket).unwrap();
        command.env("NOTIFY_SOCKET", socket);
        Self { process: command.spawn_guarded().unwrap(), output, metrics, systemd }
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn committed(&self, group: GroupId) -> Vec<Operation> {
        let marker = format!("group {group} commits ");
        let printed = self.printed();
        let operations =
            printed.split_inclusive('\n').filter_map(|line| line.split_once(&marker)?.1.strip_suffix('\n'));
        operations.map(|operation| operation.parse().unwrap()).collect()
    }

    /// Returns the sum of the series that begin with `prefix`, or `None` if the port is not open.
    fn sum(&self, prefix: &str) -> Option<u64> {
        let mut stream = TcpStream::connect(self.metrics).ok()?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        let mut page = String::new();
        stream.read_to_string(&mut page).ok()?;
        let series = page.lines().filter(|line| line.starts_with(prefix));
        Some(series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum())
    }

    fn wait_for_notification(&self, start: &str) {
        let mut buffer = [0; 4096];
        loop {
            let len = self.systemd.recv(&mut buffer).unwrap();
            if buffer[..len].starts_with(start.as_bytes()) {
                return;
            }
        }
    }

    fn stop(&mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
        let status = self.process.wait().unwrap();
        let log = fs::read_to_string(self.output.with_extension("log")).unwrap();
        assert!(status.success() && log.contains("replink_transport"), "{status}\n{log}");
    }
}

fn write_config(directory: &Path) {
    let mut text = CONFIG.to_owned();
    for (id, address) in free_addresses(3).iter().enumerate() {
        writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"").unwrap();
    }
    fs::write(directory.join("cluster.toml"), text).unwrap();
}

fn write_key(path: &Path, secret: &[u8]) {
    fs::write(path, secret).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Waits for a condition that costs a request or a file to check.
fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    replink_tests::shard_threads::wait_until(what, || {
        thread::sleep(Duration::from_millis(50));
        is_done()
    });
}

/// Checks that every replica gets all operations that any has committed so far, and commits further ones.
fn expect_progress(replicas: &[Replica]) {
    for group in 0..GROUPS {
        let logs = replicas.iter().map(|replica| replica.committed(group));
        let longest = logs.max_by_key(Vec::len).unwrap();
        for replica in replicas {
            wait_until("a replica commits", || replica.committed(group).len() > longest.len() + 1);
            assert_eq!(replica.committed(group)[..longest.len()], longest, "group {group}");
        }
    }
}

#[test]
fn a_rotation_loses_no_link_and_no_operation() {
    let cli = build_cli();
    with_watchdog(move || {
        let directory = tempfile::tempdir().unwrap();
        let replink = |arguments: &str| {
            let mut command = Command::new(&cli);
            command.args(arguments.split(' ')).current_dir(&directory).env_remove(SECRET_VARIABLE);
            let output = command.output_guarded().unwrap();
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        for key in ["old.key", "new.key"].map(|name| directory.path().join(name)) {
            write_key(&key, &replink("keygen"));
        }
        write_config(directory.path());

        let mut replicas = [0, 1, 2].map(|id| Replica::start(directory.path(), id));
        for replica in &replicas {
            wait_until("a replica has all of its links", || replica.sum("replink_peer_up{") == Some(LINKS));
        }
        expect_progress(&replicas);

        let metrics = replicas.each_ref().map(|replica| replica.metrics.to_string()).join(" ");
        replink(&format!("rotate --config cluster.toml --new-key new.key --metrics {metrics}"));
        expect_progress(&replicas);
        for replica in &replicas {
            wait_until("every link is renewed", || {
                assert!(!replica.printed().contains("is down"), "{}", replica.printed());
                replica.sum("replink_links_renewed_total{") >= Some(LINKS)
            });
            assert_eq!(replica.sum("replink_links_ended_total{"), Some(0));
            replink(&format!("status --expect ready --metrics {}", replica.metrics));
        }

        replicas[0].stop(Signal::TERM);
        replicas[2].stop(Signal::INT);
        wait_until("every link has ended with a goodbye", || {
            replicas[1].printed().matches("is down: the peer left").count() as u64 == LINKS
        });
    });
}

#[test]
fn systemd_learns_of_the_start_a_reload_and_the_stop() {
    with_watchdog(|| {
        let directory = tempfile::tempdir().unwrap();
        write_key(&directory.path().join("old.key"), SECRET);
        write_config(directory.path());
        let mut replica = Replica::start(directory.path(), 0);
        replica.wait_for_notification("READY=1");
        kill_process(Pid::from_child(&replica.process), Signal::HUP).unwrap();
        replica.wait_for_notification("RELOADING=1");
        replica.wait_for_notification("READY=1");
        replica.stop(Signal::TERM);
        replica.wait_for_notification("STOPPING=1");
    });
}
