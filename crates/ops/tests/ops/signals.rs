//! The server owns its signals. Handlers belong to a process, so each test runs in one of its own.
#![cfg(target_os = "linux")]

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::channel;

use replink_ops::{MetricsServer, Reloader};
use replink_tests::alone::alone;
use replink_tests::children::Guard;
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::TEST_TIME_MAX;

use crate::server::Cluster;
use crate::sys::{block_sighup, handle_sighup, ignore_sighup, in_forked_child, unblock_signals};

fn chain_sighup() {
    signal_hook::flag::register(libc::SIGHUP, Arc::default()).unwrap();
}

/// Returns whether the metrics invite SIGHUP, for a server that takes these steps `before` and `after` it
/// starts a reloader.
fn invites_sighup(before: &[fn()], after: &[fn()]) -> bool {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    for step in before {
        step();
    }
    let _reloader = Reloader::new().on_sighup().unwrap().start(&server.monitor, |_| Ok(())).unwrap();
    for step in after {
        step();
    }
    server.sample("replink_reload_info", &[]).is_some()
}

#[test]
fn sighup_is_invited_beside_chained_handlers() {
    alone(None, || assert!(invites_sighup(&[chain_sighup], &[chain_sighup])));
}

#[test]
fn sighup_is_invited_if_it_was_ignored() {
    alone(None, || assert!(invites_sighup(&[ignore_sighup], &[])));
}

#[test]
fn sighup_is_not_invited_beside_an_earlier_handler() {
    alone(None, || {
        assert!(!invites_sighup(&[handle_sighup], &[]));
        assert!(!invites_sighup(&[], &[]), "the handler still runs under a second reloader");
    });
}

#[test]
fn sighup_is_not_invited_beside_a_later_handler() {
    alone(None, || assert!(!invites_sighup(&[], &[handle_sighup])));
}

#[test]
fn sighup_is_not_invited_if_a_handler_has_replaced_the_chain() {
    alone(None, || assert!(!invites_sighup(&[chain_sighup, handle_sighup], &[])));
}

#[test]
fn sighup_is_not_invited_if_it_is_blocked() {
    alone(None, || assert!(!invites_sighup(&[block_sighup], &[])));
}

#[test]
fn sighup_reloads_a_daemon_that_has_forked_before_it_starts_the_reloader() {
    alone(None, || {
        let reloader = Reloader::new().on_sighup().unwrap();
        in_forked_child(|| {
            let cluster = Cluster::new(1);
            let server = cluster.start(0);
            let (sender, reloads) = channel();
            signal_hook::low_level::raise(libc::SIGHUP).unwrap();
            let _reloader = reloader.start(&server.monitor, move |_| Ok(sender.send(())?)).unwrap();
            reloads.recv_timeout(TEST_TIME_MAX / 2).expect("the signal before the start is lost");
            signal_hook::low_level::raise(libc::SIGHUP).unwrap();
            reloads.recv_timeout(TEST_TIME_MAX / 2).unwrap();
        });
    });
}

/// Returns the signals that the thread with this `name` blocks.
fn blocked_by(name: &str) -> Option<u64> {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let mut statuses = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let status = statuses.find(|status| status.starts_with(&format!("Name:\t{name}\n")))?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:\t")).unwrap();
    Some(u64::from_str_radix(mask, 16).unwrap())
}

#[test]
fn background_threads_leave_sigterm_to_the_server() {
    alone(None, || {
        let cluster = Cluster::new(1);
        let server = cluster.start(0);
        let _reloader = Reloader::new().start(&server.monitor, |_| Ok(())).unwrap();
        let _metrics = MetricsServer::bind("127.0.0.1:0").unwrap().start(&server.monitor).unwrap();
        for name in ["reload", "metrics"] {
            wait_until("the thread has its name", || blocked_by(name).is_some());
            assert_ne!(blocked_by(name).unwrap() & (1 << (libc::SIGTERM - 1)), 0, "{name}");
        }
    });
}

/// Returns the exit code of a program that a reload function starts as the README shows.
fn exit_code_in_a_reload(program: &'static str, arguments: &'static [&str]) -> Option<i32> {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let (sender, children) = channel();
    let reloader = Reloader::new().start(&server.monitor, move |_| {
        let mut command = Command::new(program);
        unblock_signals(&mut command);
        Ok(sender.send(command.args(arguments).spawn_guarded())?)
    });
    let reloader = reloader.unwrap();
    reloader.request();
    let mut child = children.recv_timeout(TEST_TIME_MAX).unwrap().unwrap();
    wait_until("the program has ended", || child.try_wait().unwrap().is_some());
    child.wait().unwrap().code()
}

#[test]
fn timeout_ends_a_program_of_a_reload_function() {
    // Without `--foreground`, the program would leave the process group that the test kills.
    assert_eq!(exit_code_in_a_reload("timeout", &["--foreground", "0.1", "sleep", "600"]), Some(124));
}

#[test]
fn a_shell_of_a_reload_function_can_wait_for_its_job() {
    assert_eq!(exit_code_in_a_reload("sh", &["-c", "sleep 0.5 & wait"]), Some(0));
}
