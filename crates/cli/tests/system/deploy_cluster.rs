//! An end-to-end test of `deploy/` on three simulated hosts: the systemd unit's command line, keys as
//! credentials, the firewall, Prometheus alerts, a client with the wrong key, and a key rotation.

use std::fs;
use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::hosts::{Host, Router};
use crate::support::process::{Running, finish, replink};
use crate::support::prometheus::Prometheus;
use crate::support::unit;
use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::packages::root;
use serde_json::Value;

const OLD: &str = "shared_secret_file = \"$CREDENTIALS_DIRECTORY/keys_cluster.key\"";
const BOTH: &str = "shared_secret_file = \"$CREDENTIALS_DIRECTORY/keys_new.key\"\n\
                    accept_secret_files = [\"$CREDENTIALS_DIRECTORY/keys_cluster.key\"]";
const NEW: &str = "shared_secret_file = \"$CREDENTIALS_DIRECTORY/keys_new.key\"";

#[test]
fn cluster_is_deployed_monitored_and_rotated() {
    in_own_network(|| {
        if let Some(router) = Router::new() {
            deploy(&router);
        }
    });
}

/// Starts a replica as systemd would.
fn start(hosts: &[Host], replica: usize, cluster: &Cluster) -> Running {
    let host = &hosts[replica];
    let metrics = (host.address, 9400).into();
    let command = unit::command(u8::try_from(replica).unwrap(), &cluster.path(""), metrics);
    Running::listening(&mut host.command(&command))
}

/// Waits for the replica's links to both peers.
fn linked(replica: &mut Running) {
    replica.event("up");
    replica.event("up");
}

fn deploy(router: &Router) {
    let hosts = [1, 2, 3].map(|last| router.host(last));
    let cluster = Cluster::of(hosts.iter().map(|host| (host.address, 7400).into()).collect());
    fs::create_dir(cluster.path("keys")).unwrap();
    cluster.write_secret("keys/cluster.key", SECRET);
    cluster.write_for_hosts(OLD, "");
    for host in &hosts {
        let mut load = Command::new("nft");
        // Without nft, the test runs with no firewall.
        let _ = host.command(load.arg("-f").arg(root().join("deploy/firewall/replink.nft"))).status_guarded();
    }
    let mut replicas: Vec<_> = (0..3).map(|replica| start(&hosts, replica, &cluster)).collect();
    replicas.iter_mut().for_each(linked);
    let prometheus = Prometheus::start(&hosts.each_ref().map(|host| (host.address, 9400).into()));
    if let Some(prometheus) = &prometheus {
        prometheus.wait_until("all replicas are ready", |prometheus| {
            prometheus.query("count_over_time(replink_ready[1m]) > 1 and replink_ready == 1").len() == 3
        });
        assert_eq!(prometheus.firing(), [""; 0]);
    }

    // A client on replica 0's host, with the wrong key.
    cluster.write_secret("intruder.key", &[b'x'; 32]);
    assert_eq!(probe(&hosts[0], &cluster, "intruder.key"), "unknown_key");
    if let Some(prometheus) = &prometheus {
        prometheus.wait_until("the first attempt raises an alert", |prometheus| {
            prometheus.firing().iter().any(|alert| alert == "ReplinkRefused")
        });
    }

    // Run both rotation steps as rolling restarts, because systemd loads credentials only at startup.
    cluster.write_secret("keys/new.key", OTHER_SECRET);
    for step in [BOTH, NEW] {
        cluster.write_for_hosts(step, "");
        for id in 0..3 {
            let replica = replicas.remove(id);
            replica.signal("TERM");
            let finished = replica.finish();
            assert!(finished.status.success(), "{}", finished.stderr);
            replicas.insert(id, start(&hosts, id, &cluster));
            linked(&mut replicas[id]);
        }
    }
    assert_eq!(probe(&hosts[0], &cluster, "keys/cluster.key"), "unknown_key");
    assert_eq!(probe(&hosts[0], &cluster, "keys/new.key"), "ok");
    if let Some(prometheus) = &prometheus {
        prometheus.wait_until("all six ends have the new key", |prometheus| {
            let keys = prometheus.query("sum by (key_id) (replink_key_links)");
            keys.len() == 1 && keys[0]["value"][1] == "6"
        });
        let firing = prometheus.firing();
        assert!(firing.iter().all(|alert| alert == "ReplinkRefused"), "{firing:?}");
    }
}

/// Probes replica 1 with this key and returns the handshake status.
fn probe(from: &Host, cluster: &Cluster, key: &str) -> String {
    let toml = fs::read_to_string(cluster.config()).unwrap();
    let other = toml.lines().map(|line| match line.split(' ').next() {
        Some("shared_secret_file") => format!("shared_secret_file = \"{key}\"\n"),
        Some("accept_secret_files") => String::new(),
        _ => line.to_owned() + "\n",
    });
    let path = cluster.path("probe.toml");
    fs::write(&path, other.collect::<Vec<_>>().concat()).unwrap();
    let mut probe = replink();
    probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]).arg(path);
    let report: Value = serde_json::from_str(&finish(&mut from.command(&probe)).stdout).unwrap();
    report["status"].as_str().unwrap().to_owned()
}
