//! A leader that restarts keeps its term. The test is host 0, and leads.

use std::cell::Cell;
use std::rc::Rc;

use adapter::{Discovery, Network};
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Received, ReplicaId};
use tokio::time::{sleep, timeout};

use crate::node::{
    Disk, SECOND, config, connect, founders, leads, metrics, node_id, raft_config, run_host, run_test,
    simulation, until,
};

/// Lets the leader lose power before it has flushed the line "lost", and then write "kept". Returns the
/// follower's lines.
fn lines_after_power_loss(reports_flush_early: bool) -> Vec<String> {
    let mut sim = simulation();
    let follower = Disk::default();
    let served = follower.clone();
    run_host(&mut sim, 1, async move || {
        served.start(node_id(1), raft_config(), &connect(config(2), 1).await.0.group(0)).await;
    });
    run_test(sim, 0, async move || {
        let group = connect(config(2), 0).await.0.group(0);
        let cache = Disk::default();
        let raft = cache.start(node_id(0), raft_config(), &group).await;
        raft.initialize(founders(2)).await.unwrap();
        until(|| leads(&raft)).await;
        let flushed = Disk::default();
        flushed.log().vote = cache.log().vote;
        flushed.log().entries.clone_from(&cache.log().entries);

        cache.is_stalled.send_replace(!reports_flush_early);
        let written = timeout(SECOND / 2, raft.client_write("lost".to_owned())).await;
        assert_eq!(written.is_ok(), reports_flush_early);
        // A stalled `Raft` cannot shut down, but sends nothing more.
        let _ = timeout(SECOND / 10, raft.shutdown()).await;

        let restored = flushed.start(node_id(0), raft_config(), &group).await;
        restored.client_write("kept".to_owned()).await.unwrap();
        assert_eq!(metrics(&restored).vote, metrics(&raft).vote);
        assert_eq!(flushed.lines(), ["kept"]);
        sleep(SECOND).await;
    });
    follower.lines()
}

#[test]
fn a_power_loss_is_safe_if_the_log_reports_a_flush_after_it_has_happened() {
    assert_eq!(lines_after_power_loss(false), ["kept"]);
}

/// This is the reason for the manual's first duty.
#[test]
fn replicas_diverge_if_the_log_reports_a_flush_early() {
    assert_eq!(lines_after_power_loss(true), ["lost"]);
}

/// Only nodes 0 and 2 store the line, and node 2 loses its disk. If it voted now, node 1 could be elected
/// without the line.
#[test]
fn a_wiped_founder_waits_until_a_majority_has_the_restored_leaders_log() {
    const LINE: &str = "acknowledged";
    let mut sim = simulation();
    let drops_line = Rc::new(Cell::new(true));
    let is_dropping = Rc::clone(&drops_line);
    run_host(&mut sim, 1, async move || {
        let (cluster, mut incoming) =
            start_cluster(config(3).build().unwrap(), ReplicaId(1), 0).await.unwrap();
        let network = Network::new(cluster);
        let settings = openraft::Config { enable_elect: false, ..raft_config() };
        Disk::default().start(node_id(1), settings, &network.group(0)).await;
        while let Some(received) = incoming.recv().await {
            let has_line = matches!(&received, Received::Request(bytes, _) if String::from_utf8_lossy(bytes).contains(LINE));
            if !(has_line && is_dropping.get()) {
                network.handle(received);
            }
        }
    });
    let discovery = Rc::new(Cell::new(None));
    let found = Rc::clone(&discovery);
    run_host(&mut sim, 2, async move || {
        let group = connect(config(3), 2).await.0.group(0);
        let disk = Disk::default();
        let raft = disk.start(node_id(2), raft_config(), &group).await;
        until(|| disk.lines() == [LINE]).await;
        raft.shutdown().await.unwrap();
        sleep(2 * SECOND).await; // The leader restarts.
        found.set(Some(group.check_empty_log(&node_id(2), SECOND).await.unwrap()));
    });
    run_test(sim, 0, async move || {
        let group = connect(config(3), 0).await.0.group(0);
        let disk = Disk::default();
        let raft = disk.start(node_id(0), raft_config(), &group).await;
        raft.initialize(founders(3)).await.unwrap();
        until(|| leads(&raft)).await;
        raft.client_write(LINE.to_owned()).await.unwrap();
        sleep(SECOND).await;
        raft.shutdown().await.unwrap();
        disk.start(node_id(0), raft_config(), &group).await;

        sleep(10 * SECOND).await;
        assert_eq!(discovery.get(), None);
        drops_line.set(false);
        until(|| discovery.get() == Some(Discovery::Leader)).await;
    });
}
