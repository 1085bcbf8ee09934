//! The example follows the roster of each reload.

use std::fs;

use replink_tests::free_addresses::free_addresses;
use replink_tests::watchdog::with_watchdog;

use crate::cluster::{Cluster, OLD_KEY, REPLICAS, Server, Tuning, wait_until};

fn without_last_replica(text: &str) -> &str {
    text.rsplit_once("[[cluster.nodes]]").unwrap().0
}

/// Stops the `servers`, and returns how many streams of entries have arrived whole.
fn whole_streams<const N: usize>(servers: [Server; N]) -> usize {
    servers.iter().for_each(Server::stop);
    let printed = servers.map(Server::finish).concat();
    assert!(!printed.contains("has not stopped in time"), "{printed}");
    printed.matches(", with 0 gaps").count()
}

#[test]
fn an_added_replica_is_dialed_and_gets_entries() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let text = fs::read_to_string(cluster.path("0.toml")).unwrap();
        cluster.configure(&[0, 1], without_last_replica(&text));
        let servers = REPLICAS.map(|replica| cluster.start(replica));
        wait_until("the first two are linked", || cluster.sum(0, "replink_peer_up{") == 1);
        cluster.configure(&[0, 1], &text);
        cluster.wait_for_links();
        assert_eq!(whole_streams(servers), 6);
    });
}

#[test]
fn a_removed_replica_is_not_waited_for() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let text = fs::read_to_string(cluster.path("0.toml")).unwrap();
        let servers = [0, 1].map(|replica| cluster.start(replica));
        wait_until("the first two are linked", || cluster.sum(0, "replink_peer_up{") == 1);
        cluster.configure(&[0, 1], without_last_replica(&text));
        assert_eq!(whole_streams(servers), 2);
    });
}

#[test]
fn a_moved_replica_needs_a_restart_and_its_peers_do_not() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let text = fs::read_to_string(cluster.path("0.toml")).unwrap();
        let [_first, _second, third] = REPLICAS.map(|replica| cluster.start(replica));
        cluster.wait_for_links();
        let [old, new] = [cluster.addresses[2], free_addresses(1)[0]].map(|to| format!("= {},", to.port()));
        cluster.configure(&REPLICAS, &text.replace(&old, &new));
        wait_until("it refuses", || cluster.sum(2, "replink_reloads_total{result=\"failed\"}") > 0);
        drop(third);
        let _third = cluster.start(2);
        cluster.wait_for_links();
    });
}

#[test]
fn a_replica_outlives_the_removal_of_all_its_peers() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let text = fs::read_to_string(cluster.path("0.toml")).unwrap();
        let _servers = REPLICAS.map(|replica| cluster.start(replica));
        cluster.wait_for_links();
        // One reload may remove only half of the voters.
        cluster.configure(&[0], without_last_replica(&text));
        wait_until("it has one peer", || cluster.sum(0, "replink_peer_up{") == 1);
        cluster.configure(&[0], without_last_replica(without_last_replica(&text)));
        wait_until("it has no peer", || cluster.sum(0, "replink_peer_up{") == 0);
        cluster.configure(&[0], &text);
        cluster.wait_for_links();
    });
}
