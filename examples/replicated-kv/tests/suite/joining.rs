//! Tests of `serve --join`.

use std::fs;
use std::process::Command;

use replink_tests::children::Guard;

use super::membership::{KEY, remove};
use super::{Cluster, Load, exclusive};

/// Starts a new replica with the cluster's name and key, its own address, and the address of `member`.
fn join(cluster: &mut Cluster, id: u8, member: u8) {
    cluster.configure(id, KEY, false);
    cluster.start_proxy(id);
    cluster.launch_joining(id, member);
}

/// Starts replica `id` again with `--join`, and returns the error with which it exits.
fn refusal(cluster: &Cluster, id: u8, more: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_replicated-kv"))
        .args(["serve", "--http", "127.0.0.1:0", "--join", &cluster.address(0).to_string()])
        .args(more)
        .arg("--config")
        .arg(cluster.config_path(id))
        .arg("--dir")
        .arg(cluster.directory.path().join(format!("data-{id}")))
        .output_guarded()
        .unwrap();
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Each replica joins through the one before it, which may itself still be catching up.
#[test]
fn cluster_grows_from_one_replica_to_five_under_load() {
    let _exclusive = exclusive();
    let mut cluster = Cluster::start(1);
    let load = Load::start(&cluster);
    for id in 1..5 {
        join(&mut cluster, id, id - 1);
        load.update_addresses(&cluster);
        load.wait_for_writes(40);
    }
    cluster.wait_until_healthy(&[0, 1, 2, 3, 4]);
    // The joiners are voters: they carry on without the founder.
    cluster.kill(0);
    load.wait_for_writes(30);
    cluster.launch(0);
    load.update_addresses(&cluster);
    load.finish(&cluster);
}

#[test]
fn interrupted_join_yields_one_member() {
    let _exclusive = exclusive();
    let mut cluster = Cluster::start(1);
    join(&mut cluster, 1, 0);
    for _ in 0..2 {
        cluster.kill(1);
        cluster.launch_joining(1, 0);
    }
    cluster.wait_until_healthy(&[0, 1]);
}

#[test]
fn joiner_never_takes_the_place_of_another_replica() {
    let _exclusive = exclusive();
    let mut cluster = Cluster::start(1);
    join(&mut cluster, 1, 0);
    join(&mut cluster, 2, 0);
    cluster.wait_until_healthy(&[0, 1, 2]);
    let address = cluster.address(2).to_string();

    cluster.kill(2);
    fs::remove_dir_all(cluster.directory.path().join("data-2")).unwrap();
    let error = refusal(&cluster, 2, &["--advertise", &address]);
    assert!(error.contains("if it has lost its data, remove it first"), "{error}");

    remove(&cluster, 2, 0);
    cluster.replicas.retain(|replica| replica.id != 2);
    let error = refusal(&cluster, 2, &["--advertise", &address, "--replica-id", "2"]);
    assert!(error.contains("replica ID 2 has been used"), "{error}");
    let error = refusal(&cluster, 2, &["--advertise", "0.0.0.0:7400"]);
    assert!(error.contains("pass --advertise HOST:PORT"), "{error}");

    // The address is free again, but the ID is not.
    cluster.reuse_address(3, 2);
    cluster.configure(3, KEY, false);
    cluster.launch_joining(3, 1);
    cluster.wait_until_healthy(&[0, 1, 3]);
}
