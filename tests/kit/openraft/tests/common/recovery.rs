//! Replays and restores, with the steps of `docs/cluster/recovery.md`.

use std::collections::BTreeMap;

use adapter::{EmptyLogError, Replica};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, RaftLogReader, StoredMembership};
use replink_openraft_tests::disk::Image;
use tokio::time::sleep;

use super::hosts::{BARRIER, Host, Node, StartError, leader, with_hosts};
use crate::logs;
use crate::node::{Disk, SECOND, founders, leads, metrics, node_id, until};
use crate::version::{LogId, SnapshotMeta, Vote};

/// Host 0 founds a cluster alone and writes `lines`. Then hosts 1 and 2 become voters.
async fn grow(hosts: &mut [Host; 4], lines: &[&str]) -> Vec<Node> {
    let [founder, joiners @ .., _] = hosts;
    let mut nodes = vec![founder.start().await];
    nodes[0].write(lines).await;
    for host in joiners {
        nodes.push(host.join(founder).await);
        host.applies(lines.last().unwrap()).await;
        nodes[0].promote(host).await;
    }
    sleep(SECOND).await;
    nodes
}

/// Replaces the disk of a stopped voter that keeps its ID.
async fn wipe_and_add_again(host: &mut Host, others: &[Node]) {
    host.disk = Disk::default();
    leader(others).await.remove(host).await;
    leader(others).await.add_learner(host).await;
}

/// Steps 3 to 5 of a restore: returns one node's disk.
async fn restore(mut backup: Disk, history: &str, members: BTreeMap<u128, Replica>) -> Disk {
    let mut lines = backup.lines();
    let applied = backup.machine.applied_state().await.unwrap().0.unwrap();
    for entry in backup.get_log_reader().await.try_get_log_entries(applied.index + 1..).await.unwrap() {
        if let EntryPayload::Normal(line) = entry.payload {
            lines.push(line);
        }
    }
    lines.push(history.to_owned());

    let last = backup.get_log_state().await.unwrap().last_log_id.unwrap();
    let vote = Vote::new(last.leader_id.term + 1, node_id(0));
    let start = LogId::new(vote.leader_id, last.index + 1);
    let last_membership = StoredMembership::new(Some(start), members.into());
    let mut meta = SnapshotMeta { last_log_id: Some(start), ..Default::default() };
    meta.last_membership = last_membership;

    let mut disk = Disk::default();
    disk.machine.install(Image { meta, bytes: lines.join("\n").into() });
    disk.purge(start).await.unwrap();
    disk.save_vote(&vote).await.unwrap();
    disk
}

#[test]
fn a_wiped_founder_neither_leads_nor_refutes_while_it_replays_its_time_as_the_only_voter() {
    with_hosts(1, async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "alone", BARRIER]).await;
        nodes.remove(0).stop().await;
        leader(&nodes).await.write(&["last"]).await;
        let wiped = &mut hosts[0];
        wipe_and_add_again(wiped, &nodes).await;
        wiped.is_halted.set(true);
        // The second start has a log, and so skips the check.
        for _ in 0..2 {
            let node = wiped.start().await;
            wiped.applies("alone").await;
            sleep(6 * SECOND).await;
            assert_ne!(metrics(&node.raft).vote.leader_id.node_id, wiped.id);
            assert!(node.cluster.may_serve().is_err());
            node.stop().await;
        }
        wiped.is_halted.set(false);
        let node = wiped.start().await;
        wiped.applies("last").await;
        until(|| node.cluster.may_serve().is_ok()).await;
        assert_eq!(logs::count("another history"), 0);

        // It campaigns again.
        leader(&nodes).await.promote(wiped).await;
        sleep(SECOND).await;
        nodes.sort_by_key(|other| leads(&other.raft));
        nodes[0].raft.runtime_config().elect(false);
        nodes.remove(1).stop().await;
        node.write(&["led"]).await;
    });
}

#[test]
fn a_replayed_history_does_not_lock_a_joiner_out() {
    with_hosts(1, async |[founder, mut joiner]| {
        let before = founder.start().await;
        before.write(&["history 1", "old", BARRIER]).await;
        before.stop().await;
        let leader = founder.start().await;
        leader.write(&["history 2", "last"]).await;

        joiner.is_halted.set(true);
        let node = joiner.join(&founder).await;
        joiner.applies("old").await;
        sleep(2 * SECOND).await;
        assert_eq!(logs::count("belongs to"), 0);

        // Now its disk has the old history.
        node.stop().await;
        joiner.is_halted.set(false);
        let node = joiner.start().await;
        joiner.applies("last").await;
        assert_eq!(node.history(), Some(2));
        assert_eq!(logs::count("belongs to"), 0);
    });
}

#[test]
fn a_replayed_history_does_not_lock_a_wiped_founder_out() {
    with_hosts(1, async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "old", BARRIER, "history 2", "new"]).await;
        nodes.remove(0).stop().await;
        leader(&nodes).await.write(&["last"]).await;
        let wiped = &mut hosts[0];
        wipe_and_add_again(wiped, &nodes).await;
        wiped.is_halted.set(true);
        let node = wiped.start().await;
        wiped.applies("old").await;
        sleep(2 * SECOND).await;
        wiped.is_halted.set(false);
        wiped.applies("last").await;
        until(|| node.history() == Some(2)).await;
        assert_eq!(logs::count("belongs to"), 0);
    });
}

#[test]
fn a_node_that_has_lost_its_disk_returns_under_a_new_id() {
    with_hosts(1, async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "first"]).await;
        let [founder, _, lost, _] = &mut hosts;
        nodes.remove(2).stop().await;
        nodes[0].remove(lost).await;
        lost.disk = Disk::default();
        lost.id = node_id(7);
        nodes.push(lost.join(founder).await);
        lost.applies("first").await;
        nodes[0].promote(lost).await;

        nodes.remove(0).stop().await;
        leader(&nodes).await.write(&["second"]).await;
    });
}

#[test]
fn a_restored_cluster_takes_a_late_member_and_a_joiner_but_no_leftover() {
    with_hosts(1, async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "kept"]).await;
        nodes.remove(1).stop().await;
        let backup = hosts[1].disk.clone();
        nodes[0].write(&["discarded"]).await;
        nodes.remove(0).stop().await;
        let leftover = nodes.remove(0);

        for host in &mut hosts[..3] {
            host.disk = restore(backup.clone(), "history 2", founders(3)).await;
            host.joined = None;
        }
        let [first, second, late, joiner] = &mut hosts;
        let mut nodes = vec![first.start().await, second.start().await];
        leader(&nodes).await.write(&["new"]).await;
        until(|| logs::count("refused the Raft traffic") > 0).await;
        leftover.stop().await;

        nodes.push(late.start().await);
        nodes.push(joiner.join(first).await);
        for (host, node) in hosts.iter().zip(&nodes) {
            host.applies("new").await;
            assert_eq!(host.disk.lines(), ["history 1", "kept", "history 2", "new"]);
            until(|| node.history() == Some(2) && node.cluster.may_serve().is_ok()).await;
        }
    });
}

#[test]
fn a_joined_voter_that_has_lost_only_its_log_waits_for_a_leader_and_is_refused() {
    with_hosts(1, async |mut hosts| {
        for node in grow(&mut hosts, &["first"]).await {
            node.stop().await;
        }
        let [founder, wiped, other, _] = &mut hosts;
        wiped.disk = Disk::default();
        let other = other.start().await;
        let (started, _founder) = tokio::join!(wiped.try_start(), async {
            sleep(10 * SECOND).await;
            assert!(!leads(&other.raft));
            founder.start().await
        });
        assert!(matches!(started, Err(StartError::EmptyLog(EmptyLogError::LostLog))));
    });
}
