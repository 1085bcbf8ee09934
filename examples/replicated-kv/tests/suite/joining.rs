//! Tests of `serve --join`.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::time::Duration;

use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;

use super::membership::{KEY, remove};
use super::{Cluster, Load, TIMEOUT, exclusive, request, shared, wait_for};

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
    String::from_utf8_lossy_owned(output.stderr)
}

/// Starts replica `id` with these `arguments`, and does not wait for it.
fn spawn(cluster: &Cluster, id: u8, arguments: &[&str]) -> Guarded {
    let directory = cluster.directory.path();
    Command::new(env!("CARGO_BIN_EXE_replicated-kv"))
        .args(["serve", "--http", "127.0.0.1:0"])
        .args(arguments)
        .arg("--config")
        .arg(cluster.config_path(id))
        .arg("--dir")
        .arg(directory.join(format!("data-{id}")))
        .stdout(File::create(directory.join(format!("replica-{id}.out"))).unwrap())
        .stderr(File::create(directory.join(format!("replica-{id}.log"))).unwrap())
        .stdin(Stdio::null())
        .spawn_guarded()
        .unwrap()
}

/// Joins replica `id` at an address that does not lead to it, and kills it once it has started.
fn join_unreachably(cluster: &Cluster, id: u8, advertised: SocketAddr) {
    cluster.configure(id, KEY, false);
    let member = cluster.address(0).to_string();
    let _joiner = spawn(cluster, id, &["--join", &member, "--advertise", &advertised.to_string()]);
    let output = cluster.directory.path().join(format!("replica-{id}.out"));
    wait_for("the joiner to start", TIMEOUT, || {
        fs::read_to_string(&output).unwrap().contains("http").then_some(())
    });
}

fn wait_for_log_line(cluster: &Cluster, id: u8, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    wait_for("a line in the log", TIMEOUT, || cluster.log(id).lines().any(has_all).then_some(()));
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
    let _slot = shared();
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
    let _slot = shared();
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

#[test]
fn joiner_that_cannot_listen_leaves_no_member() {
    let _slot = shared();
    let cluster = Cluster::start(1);
    let occupant = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupant.local_addr().unwrap().to_string();
    fs::write(cluster.config_path(1), format!("[cluster]\nname = 'store'\n[cluster.auth]\n{KEY}")).unwrap();
    let error = refusal(&cluster, 1, &["--advertise", &address]);
    assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
    cluster.wait_until_healthy(&[0]);
}

#[test]
fn joiner_says_why_it_is_waiting() {
    let _slot = shared();
    let mut cluster = Cluster::start(1);
    cluster.kill(0);
    cluster.configure(1, KEY, false);
    let member = cluster.address(0).to_string();
    let _joiner = spawn(&cluster, 1, &["--join", &member]);
    wait_for_log_line(&cluster, 1, &["waiting to join", &member]);
}

#[test]
fn learner_can_correct_its_address_but_a_voter_cannot_move() {
    let _slot = shared();
    let mut cluster = Cluster::start(1);
    let wrong = free_addresses(1)[0];
    join_unreachably(&cluster, 1, wrong);
    join(&mut cluster, 1, 0);
    cluster.wait_until_healthy(&[0, 1]);

    cluster.stop(1);
    let wrong = wrong.to_string();
    let _moved = spawn(&cluster, 1, &["--join", &cluster.address(0).to_string(), "--advertise", &wrong]);
    wait_for_log_line(&cluster, 1, &["ignores", &wrong, &cluster.address(1).to_string()]);
}

#[test]
fn unreachable_learner_does_not_count_for_readiness() {
    let _slot = shared();
    let mut cluster = Cluster::start(1);
    let addresses = free_addresses(2);
    let metrics = addresses[0];
    cluster.stop(0);
    let _founder = spawn(&cluster, 0, &["--replica-id", "0", "--metrics", &metrics.to_string()]);
    join_unreachably(&cluster, 1, addresses[1]);
    let page = wait_for("the learner in the metrics", TIMEOUT, || {
        let response = request(metrics, "GET", "/metrics", b"", Duration::from_secs(10)).ok()?;
        String::from_utf8(response.body).ok().filter(|page| page.contains("replink_peer_up{"))
    });
    assert!(page.contains("\nreplink_ready 1\n"), "{page}");
}
