//! Servers that keep their records, and add nodes with openraft's own `add_learner`. The test is host 0, and
//! leads.

use std::collections::BTreeMap;
use std::time::Duration;

use adapter::{Directory, Discovery, InConfig, InRecord, Network, Replica};
use replink_tokio::ReplicaId;
use replink_tokio::turmoil::start_cluster;
use tokio::time::sleep;

use crate::Types;
use crate::node::{
    Disk, Raft, SECOND, address, config, leads, node_id, raft_config, replica, run_host, run_test,
    simulation, until,
};

/// When the leader adds the third node.
const ADDITION_TIME: Duration = Duration::from_secs(15);

/// Starts the node `n` with a file that lists `count` replicas.
async fn start(n: u8, count: u8, disk: &Disk, directory: impl Directory<Types>) -> Raft {
    let (cluster, incoming) = start_cluster(config(count).build().unwrap(), ReplicaId(n), 0).await.unwrap();
    let network = Network::new(cluster);
    let group = network.group(0).directory(directory);
    tokio::spawn(network.serve(incoming, drop));
    if turmoil::elapsed() > ADDITION_TIME {
        assert_eq!(group.check_empty_log(&node_id(n), 4 * SECOND).await.unwrap(), Discovery::Leader);
    }
    let raft = disk.start(node_id(n), raft_config(), &group).await;
    group.drive_roster(&raft);
    raft
}

/// Founds a cluster of two. A third node, which starts after `delay` seconds, then replaces the second.
fn replace_a_voter(directory: impl Directory<Types> + Clone, record: fn(u8) -> Replica, delay: u32) {
    let mut sim = simulation();
    let disks = [Disk::default(), Disk::default()];
    for (n, disk) in (1..).zip(disks.clone()) {
        let directory = directory.clone();
        run_host(&mut sim, n, async move || {
            if n == 2 {
                sleep(delay * SECOND).await;
            }
            start(n, n + 1, &disk, directory).await;
        });
    }
    run_test(sim, 0, async move || {
        let raft = start(0, 2, &Disk::default(), directory).await;
        raft.initialize(BTreeMap::from([0, 1].map(|n| (node_id(n), record(n))))).await.unwrap();
        until(|| leads(&raft)).await;
        raft.client_write("first".to_owned()).await.unwrap();
        sleep(ADDITION_TIME).await;
        raft.add_learner(node_id(2), record(2), true).await.unwrap();
        until(|| disks[1].lines() == ["first"]).await;
        raft.change_membership([node_id(0), node_id(2)], false).await.unwrap();
        raft.client_write("second".to_owned()).await.unwrap();
        until(|| disks[1].lines() == ["first", "second"]).await;
    });
}

#[test]
fn a_learner_may_start_before_or_after_it_is_added() {
    for delay in [5, 25] {
        replace_a_voter(InRecord, replica, delay);
    }
}

#[test]
fn the_configuration_places_nodes_whose_records_have_other_addresses() {
    let slots = [0, 1, 2].map(|n| (node_id(n), ReplicaId(n)));
    let directory = InConfig::new(&config(3).build().unwrap(), slots).unwrap();
    for delay in [5, 25] {
        replace_a_voter(directory.clone(), |_| Replica::new(ReplicaId(77), address(77), 0), delay);
    }
}

#[test]
fn a_table_of_slots_must_match_the_configuration() {
    let config = config(2).build().unwrap();
    for (id, slot, expected) in [
        (1001, 2, "node 1001 has the slot 2, which cluster.nodes lacks"),
        (1000, 1, "node 1000 is listed twice"),
        (1001, 0, "nodes 1000 and 1001 both have the slot 0"),
    ] {
        let error = InConfig::new(&config, [(1000, ReplicaId(0)), (id, ReplicaId(slot))]).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}

#[test]
fn a_default_record_has_no_place() {
    assert_eq!(Directory::<Types>::locate(&InRecord, &node_id(0), &Replica::default()), None);
}
