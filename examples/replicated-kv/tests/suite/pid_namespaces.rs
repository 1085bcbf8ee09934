//! Tests a hot upgrade between PID namespaces, as between two containers of a pod.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::skip::skipped;

use super::{Cluster, shared};

fn in_new_namespace() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child"]);
    command
}

#[test]
fn predecessor_names_no_main_process_if_it_cannot_see_its_successor() {
    if !in_new_namespace().arg("true").output_guarded().is_ok_and(|output| output.status.success()) {
        return skipped("cannot create a PID namespace (unshare)");
    }
    let _slot = shared();
    let mut cluster = Cluster::start(1);
    cluster.stop(0);
    let socket = cluster.directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    let mut predecessor = in_new_namespace();
    predecessor.env("NOTIFY_SOCKET", socket);
    cluster.launch_through(0, predecessor);
    cluster.upgrade(0);

    manager.set_nonblocking(true).unwrap();
    let (mut buffer, mut notifications) = ([0; 4096], String::new());
    while let Ok(len) = manager.recv(&mut buffer) {
        notifications += str::from_utf8(&buffer[..len]).unwrap();
    }
    assert!(notifications.contains("READY=1") && !notifications.contains("MAINPID"), "{notifications}");
}
