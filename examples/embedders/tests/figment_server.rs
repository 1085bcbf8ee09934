//! Runs the CLI against two replicas of `figment-server`.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::build_cli;
use replink_tests::shard_threads::wait_until;
use rustix::process::{Pid, Signal, kill_process};

/// Runs `command`, which must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output_guarded().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn write_private(path: &Path, content: &[u8]) {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

#[test]
fn check_rotate_and_sigterm_work_from_outside_the_directory_of_the_file() {
    let (cli, directory, addresses) = (build_cli(), tempfile::tempdir().unwrap(), free_addresses(4));
    let etc = directory.path().join("etc");
    fs::create_dir(&etc).unwrap();
    write_private(&etc.join("old.key"), SECRET);
    write_private(&etc.join("new.key"), OTHER_SECRET);
    let text = format!(
        "[cluster]\nname = 'orders'\nnodes = [{{ id = 0, address = '{}' }}, {{ id = 1, address = '{}' }}]\n\
         [cluster.auth]\nshared_secret_file = 'old.key'\n",
        addresses[0], addresses[1]
    );
    write_private(&etc.join("server.toml"), text.as_bytes());
    let replink = |arguments: &str| {
        let mut command = Command::new(&cli);
        command.args(arguments.split(' ')).current_dir(&directory);
        command
    };
    run(&mut replink("check --config etc/server.toml"));

    let metrics = [addresses[2], addresses[3]].map(|address| address.to_string());
    let mut servers = [0, 1].map(|id| {
        let mut server = Command::new(env!("CARGO_BIN_EXE_figment-server"));
        server.env("ORDERS_CLUSTER__REPLICA_ID", id.to_string()).env("ORDERS_METRICS", &metrics[id]);
        server.arg("etc/server.toml").current_dir(&directory).spawn_guarded().unwrap()
    });
    for (server, address) in servers.iter_mut().zip(&metrics) {
        wait_until("the server is ready", || {
            assert_eq!(server.try_wait().unwrap(), None, "the server refused a file that passed the check");
            replink(&format!("status --metrics {address}")).output_guarded().unwrap().status.success()
        });
    }

    let rotate = "rotate --config etc/server.toml --new-key etc/new.key --wait 120 --metrics";
    let report = run(replink(rotate).args(&metrics));
    // Both servers watch the file, so one may load a step before the command asks it.
    assert!(report.contains("done: the new key is the only one on every replica"), "{report}");

    kill_process(Pid::from_child(&servers[1]), Signal::TERM).unwrap();
    wait_until("the server has stopped", || servers[1].try_wait().unwrap().is_some());
    assert!(servers[1].wait().unwrap().success());
    wait_until("its peer has had a goodbye", || {
        let status = replink("status --json --metrics").arg(&metrics[0]).output_guarded().unwrap();
        String::from_utf8_lossy(&status.stdout).contains("goodbye_shutdown")
    });
}
