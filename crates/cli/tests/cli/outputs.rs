//! Tests logging and output failures. When an output is unread, full or closed, a replica keeps running,
//! counts the dropped lines and still handles signals. The same holds while a reload or a DNS lookup hangs.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Lines};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::peer;
use crate::support::process::{Running, TEST_TIMEOUT, finish, replink, send_signal, serve_command};
use crate::support::scrape::Samples;
use crate::support::terminal::Terminal;
use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::skipped;
use serde_json::Value;

/// Replica 1, with stdout and stderr chosen by the test. Killed on drop.
struct Serve {
    child: Guarded,
    metrics: SocketAddr,
}

impl Serve {
    fn start(cluster: &Cluster, stdout: Stdio, stderr: Stdio) -> Self {
        let metrics = free_addresses(1)[0];
        let child = serve(cluster)
            .args(["--metrics", &metrics.to_string(), "--print-frames"])
            .env("REPLINK_LOG", "trace")
            .stdout(stdout)
            .stderr(stderr)
            .spawn_guarded()
            .unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        while std::net::TcpStream::connect(metrics).is_err() {
            assert!(Instant::now() < deadline, "no metrics");
            thread::sleep(Duration::from_millis(5));
        }
        // The metrics port opens early. A successful scrape shows that the replica is listening too.
        Samples::scrape(metrics);
        Self { child, metrics }
    }

    /// Waits until the drop counter `name` reaches `count`.
    fn wait_for_dropped(&self, name: &str, count: f64) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while Samples::scrape(self.metrics).get(name) < count {
            assert!(Instant::now() < deadline, "{name} stays below {count}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn signal(&self, name: &str) {
        send_signal(self.child.id(), name);
    }

    fn terminate(&mut self) -> ExitStatus {
        let asked = Instant::now();
        self.signal("TERM");
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(asked.elapsed() < TEST_TIMEOUT, "still running after SIGTERM");
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn serve(cluster: &Cluster) -> Command {
    serve_command(&cluster.config(), 1)
}

fn full() -> Stdio {
    OpenOptions::new().write(true).open("/dev/full").unwrap().into()
}

fn gone() -> Stdio {
    let (_, writer) = std::io::pipe().unwrap();
    OwnedFd::from(writer).into()
}

#[test]
fn full_or_closed_output_is_counted_and_not_fatal() {
    let cluster = Cluster::for_scripted_peers("", "");
    for (which, output, metric) in [
        ("stdout", full(), "replink_events_dropped_total"),
        ("stdout", gone(), "replink_events_dropped_total"),
        ("stderr", full(), "replink_log_lines_dropped_total"),
        ("stderr", gone(), "replink_log_lines_dropped_total"),
    ] {
        let (stdout, stderr) =
            if which == "stdout" { (output, Stdio::null()) } else { (Stdio::null(), output) };
        let mut serve = Serve::start(&cluster, stdout, stderr);
        let mut peer = peer::dial(cluster.addresses[1], 0, 2);
        for view in 0..20 {
            peer.exchange_prepare(view, b"nobody sees it");
        }
        serve.wait_for_dropped(metric, 1.0);
        peer.exchange_prepare(20, b"still up");
        assert!(serve.terminate().success(), "{which}");
    }
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn unread_output_blocks_neither_links_nor_signals() {
    let cluster = Cluster::for_scripted_peers("", "");
    let mut serve = Serve::start(&cluster, Stdio::piped(), Stdio::piped());
    let mut peer = peer::dial(cluster.addresses[1], 0, 2);
    // Each Prepare prints an event of about 100 bytes. Fill the pipe, and then the queue behind it.
    let mut view = 0;
    while Samples::scrape(serve.metrics).get("replink_events_dropped_total") < 100.0 {
        for _ in 0..500 {
            peer.exchange_prepare(view, b"");
            view += 1;
        }
        assert!(view < 100_000, "nothing is dropped");
    }
    peer.exchange_prepare(view, b"still up");

    // Once reading resumes, one warning reports how many events were dropped.
    let stdout = BufReader::new(serve.child.stdout.take().unwrap());
    let (events, read) = channel();
    thread::spawn(move || {
        for line in stdout.lines().map_while(Result::ok) {
            let _ = events.send(serde_json::from_str::<Value>(&line).unwrap());
        }
    });
    let warning = loop {
        let event = read.recv_timeout(TEST_TIMEOUT).unwrap();
        if event["kind"] == "events_dropped" {
            break event;
        }
    };
    let reported: f64 = warning["message"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();
    assert_eq!(reported, Samples::scrape(serve.metrics).get("replink_events_dropped_total"));

    drop(peer); // otherwise shutdown waits for its goodbye
    // stderr has still not been read.
    let status = serve.terminate();
    assert!(status.success(), "{status}");
}

#[test]
fn logs_can_be_json_and_an_invalid_level_is_an_error() {
    let cluster = Cluster::new("", "");
    let child = serve(&cluster)
        .args(["--log", "json"])
        .env("RUST_LOG", "off")
        .env("REPLINK_LOG", "debug")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn_guarded()
        .unwrap();
    let mut running = Running::new(child);
    running.event("listening");
    running.signal("TERM");
    let finished = running.finish();
    assert!(finished.status.success() && !finished.stderr.is_empty());
    for line in finished.stderr.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["level"].is_string() && line["timestamp"].is_string(), "{line}");
    }

    // A startup error is JSON too, and is printed even with logging off.
    cluster.write_config("shared_secret = \"short\"\nmax_pending = 0", "");
    let finished = finish(serve(&cluster).args(["--log", "json"]).env("REPLINK_LOG", "off"));
    assert_eq!(finished.status.code(), Some(1));
    let line: Value = serde_json::from_str(finished.stderr.trim_end()).unwrap();
    assert_eq!(line["level"], "ERROR");
    assert!(line["fields"]["message"].as_str().unwrap().contains("max_pending"), "{line}");

    let finished = finish(serve(&cluster).env("REPLINK_LOG", "loud"));
    assert_eq!(finished.status.code(), Some(1));
    assert!(
        finished.stderr.contains("REPLINK_LOG") && finished.stderr.contains("loud"),
        "{}",
        finished.stderr
    );
}

/// `RUST_LOG` may be set in the shell for another program.
#[test]
fn unrecognized_rust_log_is_only_a_warning() {
    let cluster = Cluster::new("", "");
    let finished =
        finish(replink().args(["check", "--config"]).arg(cluster.config()).env("RUST_LOG", "hyper"));
    assert!(finished.status.success(), "{}", finished.stderr);
    assert!(finished.stderr.contains("RUST_LOG: \"hyper\" is not a log level"), "{}", finished.stderr);
}

#[test]
fn commands_fail_when_stdout_cannot_be_written() {
    let cluster = Cluster::new("", "");
    let config = cluster.config();
    let config = config.to_str().unwrap();
    let pairs = cluster.path("pairs");
    let unused_address = free_addresses(1)[0].to_string();
    let commands: [&[&str]; 11] = [
        &["--version"],
        &["probe", "--help"],
        &["check", "--config", config],
        &["check", "--json", "--config", config],
        &["keygen"],
        &["keygen", "--pairwise", "--config", config, "--out", pairs.to_str().unwrap()],
        &["probe", "--config", config, "--replica-id", "0", "--peer", "1"],
        &["bench", "--seconds", "0.01", "--driver", "poll", "--unpinned"],
        &["status", "--json", "--metrics", &unused_address],
        &["completions", "bash"],
        &["man"],
    ];
    for arguments in commands {
        for output in [full(), gone()] {
            let child =
                replink().args(arguments).stdout(output).stderr(Stdio::piped()).spawn_guarded().unwrap();
            let ended = child.wait_with_output().unwrap();
            let stderr = String::from_utf8_lossy(&ended.stderr);
            assert_eq!(ended.status.code(), Some(1), "{arguments:?}: {stderr}");
            let expected = ["can't write", "key IDs can't be printed", "already exists"];
            assert!(expected.iter().any(|expected| stderr.contains(expected)), "{arguments:?}: {stderr}");
        }
    }
    // The exit code is the same when the error message cannot be written.
    let status =
        replink().arg("check").args(["--config", "nowhere"]).stderr(full()).status_guarded().unwrap();
    assert_eq!(status.code(), Some(1));
}

/// Opening a file can hang, for example on a network file system. Signals must be handled on another thread.
#[test]
fn hanging_reload_does_not_block_signals() {
    let class = InitFlags::FAN_CLASS_CONTENT | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
    let Ok(openings) = Fanotify::init(class, EventFFlags::O_RDONLY) else {
        skipped("cannot block file opens (fanotify, CAP_SYS_ADMIN)");
        return;
    };
    let cluster = Cluster::for_scripted_peers("", "");
    let serve = Running::serve(&cluster.config(), 1, &[]);
    let mut peer = peer::dial(cluster.addresses[1], 0, 2);
    // From now on, opening the file waits for a permission response that never comes.
    let directory = File::open(cluster.path("")).unwrap();
    openings
        .mark(MarkFlags::FAN_MARK_ADD, MaskFlags::FAN_OPEN_PERM, directory, Some("cluster.toml"))
        .unwrap();
    serve.signal("HUP");
    let deadline = Instant::now() + TEST_TIMEOUT;
    let waits = loop {
        match openings.read_events() {
            Ok(waits) if !waits.is_empty() => break waits,
            _ => assert!(Instant::now() < deadline, "the file is not opened"),
        }
        thread::sleep(Duration::from_millis(5));
    };
    assert_eq!(waits[0].pid().unsigned_abs(), serve.id());
    for view in 0..3 {
        serve.signal("HUP");
        peer.exchange_prepare(view, b"still up");
    }
    serve.signal("TERM");
    peer.receive_goodbye();
    drop(peer);
    assert!(serve.finish().status.success());
}

/// Runs `serve` with stderr on a terminal, and returns the log.
fn log_on_a_terminal(cluster: &Cluster, no_color: Option<&str>) -> String {
    let terminal = Terminal::new(80);
    let mut command = serve(cluster);
    command.env_remove("NO_COLOR").stdout(Stdio::piped()).stderr(terminal.stdio());
    if let Some(value) = no_color {
        command.env("NO_COLOR", value);
    }
    let mut child = command.spawn_guarded().unwrap();
    // Close our copy of the child's end, so that reading ends when the child exits.
    drop(command);
    let mut started = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(started.next().unwrap().unwrap().contains("listening"));
    send_signal(child.id(), "TERM");
    let log = terminal.read_to_end();
    assert!(child.wait().unwrap().success());
    log
}

#[test]
fn terminal_log_is_colored_unless_no_color_is_set() {
    let cluster = Cluster::new("", "");
    // Per no-color.org, any non-empty value disables color.
    for (no_color, colored) in [(None, true), (Some(""), true), (Some("1"), false), (Some("0"), false)] {
        let log = log_on_a_terminal(&cluster, no_color);
        assert!(log.contains("INFO"), "{log}");
        assert_eq!(log.contains('\x1b'), colored, "{no_color:?}: {log}");
    }
}

/// Startup waits for the replica's own name to resolve. SIGTERM must work even if the DNS server never
/// answers.
#[test]
fn sigterm_interrupts_a_hanging_lookup_at_startup() {
    let cluster = Cluster::new("", "");
    let Some((mut serve, _)) = without_a_name_server(&cluster, 1) else { return };
    let (status, deadline) = (format!("/proc/{}/status", serve.child.id()), Instant::now() + TEST_TIMEOUT);
    let catches_term = || {
        let status = std::fs::read_to_string(&status).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() >> 14 & 1 == 1
    };
    while !catches_term() {
        assert!(Instant::now() < deadline, "it does not start");
        thread::sleep(Duration::from_millis(5));
    }
    thread::sleep(Duration::from_secs(1));
    assert_eq!(serve.child.try_wait().unwrap(), None, "the name server has answered");
    let status = serve.terminate();
    assert!(status.success(), "{status}");
}

/// A hanging lookup of a peer's name delays neither startup, nor a reload, nor shutdown.
#[test]
fn startup_does_not_wait_for_a_peers_name() {
    let cluster = Cluster::new("", "");
    let Some((mut serve, mut lines)) = without_a_name_server(&cluster, 0) else { return };
    let mut wait_for = |event: &str| {
        let began = Instant::now();
        let wanted = format!("\"event\":\"{event}\"");
        assert!(lines.any(|line| line.unwrap().contains(&wanted)), "the replica exited");
        assert!(began.elapsed() < TEST_TIMEOUT, "{event} waited for the lookup");
    };
    wait_for("listening");
    serve.signal("HUP");
    wait_for("reloaded");
    let status = serve.terminate();
    assert!(status.success(), "{status}");
}

/// Starts replica 1 in private namespaces whose DNS server never answers. Replica `named` has a host name in
/// the roster. Returns `None` if namespaces are unavailable.
fn without_a_name_server(cluster: &Cluster, named: u8) -> Option<(Serve, Lines<BufReader<ChildStdout>>)> {
    let toml = std::fs::read_to_string(cluster.config()).unwrap();
    let address = cluster.addresses[usize::from(named)].to_string();
    let with_name = toml.replace(&address, &format!("replica-{named}.invalid:7400"));
    assert_ne!(with_name, toml);
    std::fs::write(cluster.config(), with_name).unwrap();
    let resolver = cluster.path("resolv.conf");
    // A lookup takes 150 s to fail, which is longer than `TEST_TIMEOUT`.
    std::fs::write(&resolver, "nameserver 192.0.2.1\noptions timeout:30 attempts:5\n").unwrap();
    // Queries go to a MAC address that no interface has, so they vanish without an error.
    let script = "ip link set lo up && ip link add swallow type veth peer name nobody && \
                  ip addr add 192.0.2.2/24 dev swallow && ip link set nobody up && ip link set swallow up && \
                  ip neigh add 192.0.2.1 lladdr 02:00:00:00:00:01 dev swallow && \
                  mount --bind \"$1\" /etc/resolv.conf || exit 99; shift; echo prepared; exec \"$@\"";
    let started = Command::new("unshare")
        .args(["--net", "--mount", "sh", "-c", script, "sh"])
        .arg(&resolver)
        .args([env!("CARGO_BIN_EXE_replink"), "serve", "--events", "json", "--replica-id", "1", "--config"])
        .arg(cluster.config())
        .env_remove("REPLINK_LOG")
        .env_remove("RES_OPTIONS")
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn_guarded();
    let Ok(mut child) = started else {
        skipped("unshare is not installed");
        return None;
    };
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    if lines.next().and_then(Result::ok).as_deref() != Some("prepared") {
        skipped("cannot create namespaces");
        let _ = child.wait();
        return None;
    }
    Some((Serve { child, metrics: cluster.addresses[0] }, lines))
}

#[test]
fn a_terminal_shows_each_event_once_unless_a_log_level_is_set() {
    let cluster = Cluster::new("min_version = 1", "");
    for (level, times) in [("", 1), ("info", 2)] {
        let terminal = crate::support::terminal::Terminal::new(200);
        let mut command = replink();
        command
            .args(["serve", "--replica-id", "1", "--config"])
            .arg(cluster.config())
            .env("REPLINK_LOG", level);
        let mut child = command.stdout(terminal.stdio()).stderr(terminal.stdio()).spawn_guarded().unwrap();
        drop(command);
        let mut shown = terminal.read_until(|shown| shown.contains("unreachable replica=1"));
        crate::support::process::send_signal(child.id(), "TERM");
        shown += &terminal.read_to_end();
        assert!(child.wait().unwrap().success());
        for text in ["listening", "version 1 peers are accepted", "is the peer started"] {
            assert_eq!(shown.matches(text).count(), times, "{text} in {shown}");
        }
    }
}
