//! The CLI under the conditions of a container: as process 1, and with a low limit on descriptors.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::skipped;

use crate::support::cluster::Cluster;
use crate::support::peer;
use crate::support::process::{Running, TEST_TIMEOUT, replink, send_signal, serve_command};

/// Returns the exit code of `child`, or kills it and returns `None` if it is still running after `timeout`.
fn exit_code_within(child: &mut Guarded, timeout: Duration) -> Option<i32> {
    let deadline = Instant::now() + timeout;
    while child.try_wait().unwrap().is_none() && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(10));
    }
    let _ = child.kill();
    child.wait().unwrap().code()
}

#[test]
fn one_shot_commands_end_on_a_signal_as_process_1() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--fork", "--kill-child"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    if !unshare().arg("true").status_guarded().is_ok_and(|status| status.success()) {
        return skipped("no PID namespace");
    }
    let cluster = Cluster::new("", "");
    cluster.write_secret("new.key", OTHER_SECRET);
    // Each command connects to this listener and then waits for a reply that never comes.
    let silent = TcpListener::bind(cluster.addresses[1]).unwrap();
    let (address, config, key) =
        (cluster.addresses[1].to_string(), cluster.config(), cluster.path("new.key"));
    let (config, key) = (config.to_str().unwrap(), key.to_str().unwrap());
    for arguments in [
        &["status", "--metrics", &address][..],
        &["probe", "--config", config, "--replica-id", "0", "--peer", "1"],
        &["rotate", "--config", config, "--new-key", key, "--metrics", &address],
    ] {
        for (signal, code) in [("INT", 130), ("TERM", 143)] {
            let mut child =
                unshare().arg(env!("CARGO_BIN_EXE_replink")).args(arguments).spawn_guarded().unwrap();
            let _connection = peer::accept(&silent);
            let pid = fs::read_to_string(format!("/proc/{0}/task/{0}/children", child.id())).unwrap();
            send_signal(pid.trim().parse().unwrap(), signal);
            assert_eq!(exit_code_within(&mut child, TEST_TIMEOUT), Some(code), "{arguments:?} {signal}");
        }
    }
}

#[test]
fn watch_ends_on_a_signal_while_stdout_is_full() {
    let (stdout, _unread) = UnixStream::pair().unwrap();
    stdout.set_nonblocking(true).unwrap();
    while (&stdout).write(&[0; 4096]).is_ok() {}
    stdout.set_nonblocking(false).unwrap();
    let listener = TcpListener::bind(free_addresses(1)[0]).unwrap();
    let mut command = replink();
    command.args(["status", "--watch", "--metrics", &listener.local_addr().unwrap().to_string()]);
    let mut child = command.stdout(OwnedFd::from(stdout)).spawn_guarded().unwrap();
    // By the second scrape, the result of the first is stuck in a write.
    for _ in 0..2 {
        let _ = peer::accept(&listener).read(&mut [0; 4096]);
    }
    send_signal(child.id(), "TERM");
    assert_eq!(exit_code_within(&mut child, TEST_TIMEOUT), Some(143));
}

#[test]
fn serve_raises_its_soft_limit_on_descriptors() {
    let cluster = Cluster::new("", "");
    let serve = serve_command(&cluster.config(), 0);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 100 && ulimit -Hn 200 && exec \"$@\"", "sh"]);
    let serve = Running::listening(command.arg(serve.get_program()).args(serve.get_args()));
    let limits = fs::read_to_string(format!("/proc/{}/limits", serve.id())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(line.split_whitespace().collect::<Vec<_>>()[3..5], ["200", "200"]);
}
