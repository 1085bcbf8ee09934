//! Histories in a running group. Host 0 leads, and host 1 is a learner.

use std::cell::RefCell;
use std::rc::Rc;

use adapter::Network;
use replink_tokio::{Cluster, HistoryId};
use tokio::time::sleep;

use crate::logs;
use crate::node::{
    Disk, Raft, SECOND, config, connect, founders, leads, node_id, raft_config, replica, run_host, run_test,
    simulation, until,
};

struct Node {
    network: Network,
    cluster: Cluster,
    raft: Raft,
    disk: Disk,
}

impl Node {
    async fn start(n: u8) -> Self {
        let (network, cluster) = connect(config(2), n).await;
        let disk = Disk::default();
        let raft = disk.start(node_id(n), raft_config(), &network.group(0)).await;
        Self { network, cluster, raft, disk }
    }

    fn roster_history(&self) -> Option<HistoryId> {
        self.cluster.stats().membership?.roster.history()
    }
}

fn with_leader_and_learner(test: impl AsyncFnOnce(Node, Node) + 'static) {
    logs::capture();
    let mut sim = simulation();
    let learner = Rc::new(RefCell::new(None));
    let started = Rc::clone(&learner);
    run_host(&mut sim, 1, async move || {
        let node = Node::start(1).await;
        node.network.group(0).drive_roster(&node.raft);
        started.replace(Some(node));
    });
    run_test(sim, 0, async move || {
        let leader = Node::start(0).await;
        leader.raft.initialize(founders(1)).await.unwrap();
        until(|| leads(&leader.raft) && learner.borrow().is_some()).await;
        leader.raft.client_write("first".to_owned()).await.unwrap();
        leader.raft.add_learner(node_id(1), replica(1), true).await.unwrap();
        leader.network.group(0).drive_roster(&leader.raft);
        let learner = learner.take().unwrap();
        until(|| learner.disk.lines() == ["first"]).await;
        test(leader, learner).await;
    });
}

#[test]
fn a_running_group_gains_a_history_one_node_at_a_time() {
    with_leader_and_learner(async |leader, learner| {
        let history = HistoryId::new(0xa);
        for node in [&leader, &learner] {
            node.network.set_history(history);
            until(|| node.roster_history() == history).await;
            leader.raft.client_write("line".to_owned()).await.unwrap();
            until(|| learner.disk.lines() == leader.disk.lines()).await;
        }
        assert_eq!(logs::count("history"), 0);
    });
}

#[test]
fn a_stream_of_appends_does_not_reach_another_history_and_both_sides_say_why() {
    with_leader_and_learner(async |leader, learner| {
        leader.network.set_history(HistoryId::new(0xa));
        learner.network.set_history(HistoryId::new(0xb));
        leader.raft.client_write("second".to_owned()).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(learner.disk.lines(), ["first"]);
        for warning in [
            "traffic of replica 0: it belongs to history 000000000000000a, and this replica to 000000000000000b",
            "Raft traffic: it belongs to history 000000000000000b, and this replica to 000000000000000a",
        ] {
            assert_eq!(logs::count(warning), 1, "{warning}");
        }
    });
}
