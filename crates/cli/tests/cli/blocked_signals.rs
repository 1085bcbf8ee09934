//! Tests commands whose parent has blocked their signals, as the worker threads of many runtimes have.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use replink_tests::children::Guard;
use replink_tests::process::with_blocked_signals;
use rustix::process::Signal;

use crate::support::cluster::Cluster;
use crate::support::peer::{accept, listen};
use crate::support::process::{Running, replink, serve_command};

fn start(mut command: Command) -> Running {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    Running::new(with_blocked_signals(move || command.spawn_guarded().unwrap()))
}

#[test]
fn serve_reloads_and_stops() {
    for signal in ["INT", "TERM"] {
        let cluster = Cluster::new("", "");
        let mut serve = start(serve_command(&cluster.config(), 2));
        serve.event("listening");
        serve.signal("HUP");
        serve.event("reloaded");
        serve.signal(signal);
        let finished = serve.finish();
        assert_eq!(finished.status.code(), Some(0));
        assert!(!finished.stderr.contains("SIGHUP"), "{}", finished.stderr);
    }
}

#[test]
fn a_command_without_a_handler_ends() {
    let cluster = Cluster::new("handshake_timeout = '1h'", "");
    let listener = listen(cluster.addresses[1]);
    let mut command = replink();
    command.args(["probe", "--replica-id", "0", "--peer", "1", "--config"]).arg(cluster.config());
    let probe = start(command);
    let _connection = accept(&listener);
    probe.signal("TERM");
    assert_eq!(probe.finish().status.signal(), Some(Signal::TERM.as_raw()));
}
