//! Tests the warnings after a key change that leaves the replicas with different keys.

use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use serde_json::Value;

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish, replink};

const OLD: &str = "shared_secret_file = \"cluster.key\"";
const BOTH: &str = "shared_secret_file = \"new.key\"\naccept_secret_files = [\"cluster.key\"]";
const NEW: &str = "shared_secret_file = \"new.key\"";

/// Starts two linked replicas, each with a file of its own.
fn linked() -> (Cluster, [Running; 2]) {
    let cluster = Cluster::of(free_addresses(2));
    cluster.write_secret("new.key", OTHER_SECRET);
    let mut replicas = [0, 1].map(|id| Running::serve(&cluster.write_config_of(id, OLD, ""), id, &[]));
    for replica in &mut replicas {
        replica.event("up");
    }
    (cluster, replicas)
}

fn reload(cluster: &Cluster, replicas: &mut [Running; 2], id: u8, auth: &str) {
    cluster.write_config_of(id, auth, "");
    replicas[usize::from(id)].signal("HUP");
    replicas[usize::from(id)].event("reloaded");
}

fn is_key_dropped(event: &Value) -> bool {
    event["kind"] == "key_dropped"
}

#[test]
fn dropping_the_key_of_every_link_causes_a_warning() {
    for (id, steps) in [(0, &[NEW][..]), (1, &[NEW]), (0, &[BOTH, NEW]), (1, &[BOTH, NEW])] {
        let (cluster, mut replicas) = linked();
        for auth in steps {
            reload(&cluster, &mut replicas, id, auth);
        }
        replicas[usize::from(id)].event_where("warning", is_key_dropped);
    }
}

#[test]
fn a_complete_rotation_causes_no_such_warning() {
    let (cluster, mut replicas) = linked();
    for (id, auth) in [(0, BOTH), (1, BOTH), (0, NEW)] {
        reload(&cluster, &mut replicas, id, auth);
    }
    replicas[0].event("up");
    reload(&cluster, &mut replicas, 1, NEW);
    for replica in &mut replicas {
        assert_eq!(replica.count("warning", is_key_dropped), 0);
    }
}

#[test]
fn rotate_says_that_another_machine_has_a_different_new_key() {
    let cluster = Cluster::of(free_addresses(2));
    cluster.write_secret("new.key", OTHER_SECRET);
    cluster.write_secret("own.key", b"4f1c9a7be0d2835c6a41f7e9b3d08c25");
    let metrics = free_addresses(2).iter().map(ToString::to_string).collect::<Vec<_>>();
    let _replicas = [(0, OLD), (1, BOTH)].map(|(id, auth)| {
        Running::serve(&cluster.write_config_of(id, auth, ""), id, &["--metrics", &metrics[usize::from(id)]])
    });
    let mut rotate = replink();
    rotate.args(["rotate", "--wait", "3", "--metrics"]).args(&metrics);
    rotate.arg("--config").arg(cluster.path("replica-0.toml")).arg("--new-key").arg(cluster.path("own.key"));
    let shown = finish(&mut rotate);
    assert_eq!(shown.status.code(), Some(4));
    assert!(shown.stderr.contains("offers a different new key"), "{}", shown.stderr);
}
