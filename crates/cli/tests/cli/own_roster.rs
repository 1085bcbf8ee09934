//! Tests the commands on a file whose `cluster.nodes` is in the server's own format, or absent.

use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use serde_json::Value;

use crate::support::cluster::Cluster;
use crate::support::process::{Finished, Running, assert_code, finish, replink};

const OWN_NODES: &str = "[[cluster.nodes]]\nname = 'a'\nip = '10.0.0.1'\nreplica_id = 0\nports.tcp = 8090\n";

/// Writes the server's file. `auth` has further lines for `[cluster.auth]`.
fn servers_file(cluster: &Cluster, auth: &str) -> PathBuf {
    let head = "[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\n";
    cluster.write_secret("server.toml", format!("{head}{auth}\n{OWN_NODES}").as_bytes());
    cluster.path("server.toml")
}

fn run(file: &Path, arguments: &[&str]) -> Finished {
    finish(replink().args(arguments).args(["--own-key", "cluster.nodes", "--config"]).arg(file))
}

fn node_option(cluster: &Cluster) -> String {
    format!("--node=0={},1={}", cluster.addresses[0], cluster.addresses[1])
}

#[test]
fn check_says_whether_it_has_seen_the_roster() {
    let cluster = Cluster::new("", "");
    for auth in ["", "enabled = false"] {
        let file = servers_file(&cluster, auth);
        let without = run(&file, &["check", "--replica-id", "1"]);
        assert!(without.status.success(), "{}", without.stderr);
        assert!(without.stdout.contains("the roster was not checked"), "{}", without.stdout);

        let with = run(&file, &["check", "--json", "--replica-id", "1", &node_option(&cluster)]);
        let report: Value = serde_json::from_str(&with.stdout).unwrap();
        assert_eq!(report["cluster"]["listen"], cluster.addresses[1].to_string());
        assert!(!report["warnings"].to_string().contains("roster"), "{report}");
    }
}

#[test]
fn probe_and_keygen_take_the_roster_from_the_command_line() {
    let cluster = Cluster::new("", "");
    let file = servers_file(&cluster, "");
    let _serve = Running::serve(&cluster.config(), 1, &[]);
    let out = cluster.path("pairs");
    let probe = ["probe", "--replica-id", "0", "--peer", "1"];
    let keygen = ["keygen", "--pairwise", "--out", out.to_str().unwrap()];
    for command in [&probe[..], &keygen] {
        let without = run(&file, command);
        assert_eq!(
            (without.status.code(), without.stderr.lines().count()),
            (Some(1), 1),
            "{}",
            without.stderr
        );
        assert!(without.stderr.contains("--node"), "{}", without.stderr);
        let with = run(&file, &[command, &[&node_option(&cluster)]].concat());
        assert!(with.status.success(), "{}{}", with.stdout, with.stderr);
    }
}

#[test]
fn the_commands_name_the_node_option_if_the_file_has_no_roster() {
    let cluster = Cluster::new("", "");
    let head = "[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret_file = 'cluster.key'\n";
    let run_on = |auth: &str, arguments: &[&str]| {
        cluster.write_secret("server.toml", format!("{head}{auth}").as_bytes());
        finish(replink().args(arguments).arg("--config").arg(cluster.path("server.toml")))
    };
    let out = cluster.path("pairs");
    let probe = ["probe", "--replica-id", "0", "--peer", "1"];
    let keygen = ["keygen", "--pairwise", "--out", out.to_str().unwrap()];
    for command in [&probe[..], &keygen] {
        let refused = run_on("", command);
        assert_code(&refused, 1, "--node ID=ADDR");
        assert_code(&refused, 1, "would replace");
        assert!(!run_on("lanes = ", command).stderr.contains("--node"), "another error names --node");
    }

    let checked = run_on("", &["check"]);
    assert_code(&checked, 0, "supplies its own roster");
    assert_code(&checked, 0, "--node ID=ADDR");
    // Without a key, no server can join, but one can still have its own roster.
    assert_code(&run_on("enabled = false", &["check"]), 1, "--node ID=ADDR");
    assert_code(&run_on("enabled = false", &["check", &node_option(&cluster)]), 0, "valid");
}

#[test]
fn rotate_changes_nothing_for_a_server_without_metrics() {
    let cluster = Cluster::new("", "");
    let file = servers_file(&cluster, "");
    let before = fs::read(&file).unwrap();
    cluster.write_secret("new.key", OTHER_SECRET);
    let new_key = cluster.path("new.key");
    let metrics = free_addresses(1)[0].to_string();
    let rotated = run(&file, &["rotate", "--new-key", new_key.to_str().unwrap(), "--metrics", &metrics]);
    assert!(rotated.stderr.contains("Rotate the key by hand"), "{}", rotated.stderr);
    assert_eq!(fs::read(&file).unwrap(), before);
}

#[test]
fn a_mistake_in_the_node_option_names_that_option() {
    let cluster = Cluster::new("", "");
    let file = servers_file(&cluster, "");
    for nodes in [
        "0=127.0.0.1:7400,0=127.0.0.1:7401",
        "0=127.0.0.1:7400,1=[::ffff:127.0.0.1]:7400",
        "0=0.0.0.0:7400,1=127.0.0.1:7401",
        "0=127.0.0.1:0,1=127.0.0.1:7401",
        "1=127.0.0.1:7401,2=127.0.0.1:7402",
    ] {
        for command in [&["check"][..], &["probe", "--peer", "1"]] {
            let failed = run(&file, &[command, &["--replica-id", "0", "--node", nodes]].concat());
            assert_eq!(failed.status.code(), Some(1), "{nodes}: {}", failed.stderr);
            assert!(
                failed.stderr.contains("--node") && !failed.stderr.contains("cluster.nodes"),
                "{}",
                failed.stderr
            );
        }
    }
    let overridden = finish(
        replink()
            .env("REPLINK_CLUSTER_REPLICA_ID", "5")
            .args(["check", "--own-key", "cluster.nodes", &node_option(&cluster), "--config"])
            .arg(&file),
    );
    assert!(overridden.stderr.contains("--node"), "{}", overridden.stderr);
}

#[test]
fn the_commands_warn_if_the_roster_of_the_file_wins_over_the_node_option() {
    let cluster = Cluster::new("", "");
    cluster.write_secret("new.key", OTHER_SECRET);
    let out = cluster.path("pairs");
    let new_key = cluster.path("new.key");
    let metrics = free_addresses(1)[0].to_string();
    for command in [
        &["check"][..],
        &["probe", "--replica-id", "0", "--peer", "1"],
        &["keygen", "--pairwise", "--out", out.to_str().unwrap()],
        &["rotate", "--new-key", new_key.to_str().unwrap(), "--metrics", &metrics],
    ] {
        let finished = run(&cluster.config(), &[command, &[&node_option(&cluster)]].concat());
        let output = finished.stdout + &finished.stderr;
        assert!(output.contains("--node is ignored"), "{output}");
    }
}
