//! A cluster of both versions, in both encodings. Host 0 runs openraft 0.9, and host 1 runs 0.10.

use std::collections::BTreeMap;

use adapter::Encoding;
use replink_openraft_tests::{v09, v010};
use replink_tokio::ReplicaId;
use replink_tokio::turmoil::start_cluster;
use tokio::sync::oneshot;

use crate::logs;
use crate::node::{config, founders, node_id, replica, run_host, run_test, simulation, until};

struct Pair {
    old: v09::Raft,
    old_disk: v09::Disk,
    new: v010::Raft,
    new_disk: v010::Disk,
}

impl Pair {
    async fn both_apply(&self, lines: &[&str]) {
        until(|| self.old_disk.lines() == lines && self.new_disk.lines() == lines).await;
    }
}

fn with_pair(test: impl AsyncFnOnce(&Pair) + Copy + 'static) {
    for encoding in [Encoding::Cbor, Encoding::Postcard] {
        logs::capture();
        let mut sim = simulation();
        let (sender, started) = oneshot::channel();
        run_host(&mut sim, 1, async move || {
            let (cluster, incoming) =
                start_cluster(config(2).build().unwrap(), ReplicaId(1), 0).await.unwrap();
            let network = replink_openraft_010::Network::new(cluster).encoding(encoding);
            let disk = v010::Disk::default();
            let start = async { disk.start(node_id(1), v010::raft_config(), &network.group(0)).await };
            let raft = v010::Runtime::scope(1, start).await;
            assert!(sender.send((raft, disk)).is_ok());
            network.serve(incoming, drop).await;
        });
        run_test(sim, 0, async move || {
            let (cluster, incoming) =
                start_cluster(config(2).build().unwrap(), ReplicaId(0), 0).await.unwrap();
            let network = replink_openraft_09::Network::new(cluster.clone()).encoding(encoding);
            let group = network.group(0);
            tokio::spawn(network.serve(incoming, drop));
            cluster.wait_for_peer(ReplicaId(1)).await.unwrap();
            let old_disk = v09::Disk::default();
            let old = old_disk.start(node_id(0), v09::raft_config(), &group).await;
            let (new, new_disk) = started.await.unwrap();
            v010::Runtime::scope(0, test(&Pair { old, old_disk, new, new_disk })).await;
        });
    }
}

#[test]
fn each_version_elects_the_other() {
    with_pair(async |pair| {
        let Pair { old, new, .. } = pair;
        old.initialize(founders(2)).await.unwrap();
        until(|| v09::leads(old)).await;
        old.client_write("a".to_owned()).await.unwrap();

        // This election begins with a pre-vote, which needs the old node's answer.
        old.runtime_config().elect(false);
        v09::give_way(old, node_id(1)).await;
        until(|| v010::leads(new)).await;
        new.client_write("b".to_owned()).await.unwrap();
        pair.both_apply(&["a", "b"]).await;

        old.runtime_config().elect(true);
        new.runtime_config().elect(false);
        v010::give_way(new, node_id(0)).await;
        until(|| v09::leads(old)).await;
        assert_eq!(logs::count("cannot decode a request"), 1);
        old.client_write("c".to_owned()).await.unwrap();
        pair.both_apply(&["a", "b", "c"]).await;
    });
}

#[test]
fn a_snapshot_from_the_new_version_gets_an_id() {
    with_pair(async |pair| {
        let Pair { new, old_disk, .. } = pair;
        new.initialize(BTreeMap::from([(node_id(1), replica(1))])).await.unwrap();
        until(|| v010::leads(new)).await;
        new.client_write("a".to_owned()).await.unwrap();
        new.trigger().snapshot().await.unwrap();
        until(|| v010::metrics(new).purged.is_some()).await;
        new.add_learner(node_id(0), replica(0), false).await.unwrap();
        pair.both_apply(&["a"]).await;
        assert_eq!(old_disk.machine.snapshot().unwrap().meta.snapshot_id, "1-2");
    });
}

#[test]
fn the_new_version_installs_a_snapshot_from_the_old() {
    with_pair(async |pair| {
        let Pair { old, new_disk, .. } = pair;
        old.initialize(founders(1)).await.unwrap();
        until(|| v09::leads(old)).await;
        old.client_write("a".to_owned()).await.unwrap();
        old.trigger().snapshot().await.unwrap();
        until(|| v09::metrics(old).purged.is_some()).await;
        old.add_learner(node_id(1), replica(1), false).await.unwrap();
        pair.both_apply(&["a"]).await;
        assert!(new_disk.machine.snapshot().is_some());
    });
}
