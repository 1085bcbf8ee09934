//! Tests `replink rotate` against servers that take their roster from a log, so that no file lists the
//! members.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use replink_ops::{MetricsServer, Monitor, RunningServer};
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::{ShardThreads, wait_until};
use replink_transport::config::{Config, NodeConfig};
use replink_transport::membership::CommittedRoster;
use replink_transport::mesh::Role;
use replink_transport::{Node, NodeOptions, ReplicaId};

use crate::support::cluster::Cluster;
use crate::support::embedder::{follow_configuration, serve_page};
use crate::support::process::{assert_code, finish, replink};

const WITHOUT_NODES: &str =
    "[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret_file = 'cluster.key'\n";

/// Returns a file that lists only replica 7, which the log has removed.
fn stale_file() -> String {
    format!("{WITHOUT_NODES}[[cluster.nodes]]\nid = 7\naddress = '127.0.0.1:1'\n")
}

/// Returns `count` addresses, both keys, and a cluster.toml with this `text`.
fn prepare(count: usize, text: &str) -> Cluster {
    let cluster = Cluster::of(free_addresses(count));
    cluster.write_secret("new.key", OTHER_SECRET);
    fs::write(cluster.config(), text).unwrap();
    cluster
}

/// Runs a replica whose log has a member at each of the cluster's addresses. It reloads the file when that
/// changes.
fn start(cluster: &Cluster, replica: u8) -> (RunningServer, ShardThreads) {
    let nodes: Vec<_> = (0..)
        .zip(&cluster.addresses)
        .map(|(id, &at)| NodeConfig::new(ReplicaId(id), at, Role::Voter))
        .collect();
    let file = Config::loader().optional_nodes().load(cluster.config()).unwrap();
    let options =
        NodeOptions::new(ReplicaId(replica)).roster(nodes.clone(), CommittedRoster::new(5, nodes.clone()));
    let shards = Node::bind(file.with_nodes(nodes).unwrap(), options).unwrap().into_shards(1).unwrap();
    let handle = shards[0].handle();
    let threads = ShardThreads::start(shards, |_, _| ());
    wait_until("the node has published its roster", || handle.stats().membership.is_some());
    let metrics = MetricsServer::bind("127.0.0.1:0").unwrap().start(&Monitor::new(handle.clone())).unwrap();
    follow_configuration(handle, cluster.config(), Arc::new(AtomicBool::new(true)));
    (metrics, threads)
}

fn rotate(cluster: &Cluster, metrics: &[SocketAddr]) -> Command {
    let mut command = replink();
    command.arg("rotate").arg("--config").arg(cluster.config()).arg("--new-key").arg(cluster.path("new.key"));
    command.arg("--metrics").args(metrics.iter().map(ToString::to_string));
    command
}

#[test]
fn rotation_takes_the_members_from_the_replicas() {
    for text in [WITHOUT_NODES.to_owned(), stale_file()] {
        let cluster = prepare(2, &text);
        let replicas = [0, 1].map(|replica| start(&cluster, replica));
        let metrics = replicas.each_ref().map(|(metrics, _)| metrics.local_address());

        let stopped = finish(&mut rotate(&cluster, &metrics[..1]));
        assert_code(&stopped, 4, "nothing was changed: can't check whether replica 1 offers");
        assert_eq!(fs::read_to_string(cluster.config()).unwrap(), text);

        assert_code(&finish(&mut rotate(&cluster, &metrics)), 0, "done: the new key is the only one");
        assert!(!fs::read_to_string(cluster.config()).unwrap().contains("cluster.key"));
    }
}

/// Returns the page of a replica that has a logged roster, with these `samples` added.
fn page(replica: u8, samples: &str) -> String {
    format!(
        "replink_build_info{{replica=\"{replica}\"}} 1\nreplink_roster_version{{roster=\"committed\"}} 5\n{samples}"
    )
}

#[test]
fn learned_member_and_stranger_stop_the_rotation_before_it_begins() {
    let cluster = prepare(2, WITHOUT_NODES);
    let metrics = &cluster.addresses;
    serve_page(metrics[0], || page(0, "replink_learned_peer_up{peer=\"4\"} 0\n"));
    serve_page(metrics[1], || page(9, "replink_peer_up{peer=\"0\",lane=\"0\"} 0\n"));
    assert_code(&finish(&mut rotate(&cluster, &metrics[..1])), 4, "whether replica 4 offers");
    assert_code(&finish(&mut rotate(&cluster, metrics)), 4, "is replica 9, which is not in");
    assert_eq!(fs::read_to_string(cluster.config()).unwrap(), WITHOUT_NODES);
}

#[test]
fn member_that_joins_during_the_rotation_keeps_the_old_key_accepted() {
    let cluster = prepare(1, WITHOUT_NODES);
    let config = cluster.config();
    serve_page(cluster.addresses[0], move || {
        let keys = Config::loader().optional_nodes().load(&config).unwrap().auth.keys.unwrap();
        let offered = format!("replink_key_links{{key_id=\"{}\",offered=\"true\"}} 0\n", keys.offered().id());
        let has_begun = keys.ids().count() > 1;
        let joiner = if has_begun { "replink_peer_up{peer=\"1\",lane=\"0\"} 1\n" } else { "" };
        page(0, &(offered + joiner))
    });
    let stopped = finish(&mut rotate(&cluster, &cluster.addresses));
    assert_code(&stopped, 4, "stopped: can't check whether replica 1 offers");
    assert!(fs::read_to_string(cluster.config()).unwrap().contains("cluster.key"));
}
