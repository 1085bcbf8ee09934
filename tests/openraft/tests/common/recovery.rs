//! Lost disks and restores, with the steps of `docs/cluster/recovery.md`. The test is host 9.
//!
//! The line `history N` commits a history. A node's replay can be halted at the line [`BARRIER`].

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use adapter::{Discovery, Network, Replica, join_as};
use futures_util::future::LocalBoxFuture;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{ChangeMembers, EntryPayload, RaftLogReader, StoredMembership};
use replink_openraft_tests::disk::Image;
use replink_tokio::turmoil::{join, start_cluster};
use replink_tokio::{Cluster, ClusterOptions, HistoryId, Incoming, Join, Joined, Received, ReplicaId};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::logs;
use crate::node::{
    Disk, LATENCY, Raft, SECOND, address, config, founders, leads, metrics, node_id, run_host, run_test,
    simulation, until,
};
use crate::version::{LogId, SnapshotMeta, Vote, raft_config};

const BARRIER: &str = "barrier";

/// A machine, and what it keeps through a restart.
#[derive(Clone)]
struct Host {
    n: u8,
    jobs: UnboundedSender<LocalBoxFuture<'static, ()>>,
    id: u128,
    disk: Disk,
    joined: Option<Joined>,
    /// While this is set, the node drops the append that has [`BARRIER`].
    is_halted: Rc<Cell<bool>>,
}

struct Node {
    raft: Raft,
    cluster: Cluster,
}

impl Host {
    async fn run<T: 'static>(&self, job: impl Future<Output = T> + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.jobs.send(Box::pin(async { drop(sender.send(job.await)) })).unwrap();
        result.await.unwrap()
    }

    async fn start(&self) -> Node {
        self.run(self.clone().boot()).await
    }

    async fn join(&mut self, contact: &Self) -> Node {
        let request = join_as(&self.id, Join::new(address(self.n), address(contact.n))).unwrap();
        let joined = self.run(async { join(&config(1).build().unwrap(), request).await }).await;
        self.joined = Some(joined.unwrap());
        self.start().await
    }

    async fn boot(mut self) -> Node {
        let mut file = config(self.n + 1).build().unwrap();
        let mut options = ClusterOptions::new(ReplicaId(self.n));
        if let Some(joined) = &self.joined {
            file = file.with_nodes(joined.roster.nodes()).unwrap();
            options = ClusterOptions::new(joined.member.id).joined_in(joined.roster.clone());
        }
        let (cluster, incoming) = start_cluster(file, options, 0).await.unwrap();
        let network = Network::new(cluster.clone());
        let group = network.group(0);
        spawn_local(serve(network.clone(), incoming, Rc::clone(&self.is_halted)));
        let mut may_found = false;
        if self.disk.get_log_state().await.unwrap().last_log_id.is_none() {
            may_found = group.check_empty_log(&self.id, 4 * SECOND).await.unwrap() == Discovery::NoCluster;
        }
        follow_history(network, &self.disk);
        let settings = openraft::Config { max_payload_entries: 1, ..raft_config() };
        let raft = self.disk.start(self.id, settings, &group).await;
        group.drive_roster(&raft);
        if may_found {
            raft.initialize(founders(1)).await.unwrap();
        }
        Node { raft, cluster }
    }

    async fn applies(&self, line: &str) {
        until(|| self.disk.lines().iter().any(|applied| applied == line)).await;
    }
}

impl Node {
    async fn stop(self) {
        self.raft.shutdown().await.unwrap();
        self.cluster.shutdown(LATENCY).await;
    }

    async fn write(&self, lines: &[&str]) {
        until(|| leads(&self.raft)).await;
        for &line in lines {
            self.raft.client_write(line.to_owned()).await.unwrap();
        }
    }

    async fn promote(&self, host: &Host) {
        self.raft.change_membership(ChangeMembers::AddVoterIds([host.id].into()), false).await.unwrap();
    }

    fn history(&self) -> Option<u64> {
        self.cluster.stats().membership?.roster.history().map(HistoryId::get)
    }
}

async fn serve(network: Network, mut incoming: Incoming, is_halted: Rc<Cell<bool>>) {
    while let Some(received) = incoming.recv().await {
        let has_barrier = matches!(&received, Received::Request(bytes, _) if String::from_utf8_lossy(bytes).contains(BARRIER));
        if !(has_barrier && is_halted.get()) {
            network.handle(received);
        }
    }
}

/// Names the history on `disk` now, and each one that is applied later.
fn follow_history(network: Network, disk: &Disk) {
    let last_history = |lines: &[String]| {
        lines.iter().rev().find_map(|line| HistoryId::new(line.strip_prefix("history ")?.parse().ok()?))
    };
    let mut lines = disk.machine.lines.subscribe();
    let mut history = last_history(&lines.borrow());
    network.set_history(history);
    spawn_local(async move {
        while let Ok(lines) = lines.wait_for(|lines| last_history(lines) != history).await {
            history = last_history(&lines);
            network.set_history(history);
        }
    });
}

fn with_hosts(test: impl AsyncFnOnce([Host; 4]) + 'static) {
    logs::capture();
    let mut sim = simulation();
    let hosts = [0, 1, 2, 3].map(|n| {
        let (jobs, mut requested) = unbounded_channel::<LocalBoxFuture<'static, ()>>();
        run_host(&mut sim, n, async move || {
            while let Some(job) = requested.recv().await {
                job.await;
            }
        });
        Host { n, jobs, id: node_id(n), disk: Disk::default(), joined: None, is_halted: Rc::default() }
    });
    run_test(sim, 9, async move || test(hosts).await);
}

async fn leader(nodes: &[Node]) -> &Node {
    until(|| nodes.iter().any(|node| leads(&node.raft))).await;
    nodes.iter().find(|node| leads(&node.raft)).unwrap()
}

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
    with_hosts(async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "alone", BARRIER]).await;
        nodes.remove(0).stop().await;
        leader(&nodes).await.write(&["last"]).await;
        let wiped = &mut hosts[0];
        wiped.disk = Disk::default();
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
        nodes.sort_by_key(|other| leads(&other.raft));
        nodes[0].raft.runtime_config().elect(false);
        nodes.remove(1).stop().await;
        node.write(&["led"]).await;
    });
}

#[test]
fn a_replayed_history_does_not_lock_a_joiner_out() {
    with_hosts(async |[founder, mut joiner, ..]| {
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
    with_hosts(async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "old", BARRIER, "history 2", "new"]).await;
        nodes.remove(0).stop().await;
        leader(&nodes).await.write(&["last"]).await;
        let wiped = &mut hosts[0];
        wiped.disk = Disk::default();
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
    with_hosts(async |mut hosts| {
        let mut nodes = grow(&mut hosts, &["history 1", "first"]).await;
        let [founder, _, lost, _] = &mut hosts;
        nodes.remove(2).stop().await;
        nodes[0].raft.change_membership(ChangeMembers::RemoveVoters([lost.id].into()), false).await.unwrap();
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
    with_hosts(async |mut hosts| {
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
fn a_joined_voter_that_has_lost_only_its_log_waits_for_a_leader() {
    with_hosts(async |mut hosts| {
        for node in grow(&mut hosts, &["first"]).await {
            node.stop().await;
        }
        let [founder, wiped, other, _] = &mut hosts;
        wiped.disk = Disk::default();
        let other = other.start().await;
        tokio::join!(wiped.start(), async {
            sleep(10 * SECOND).await;
            assert!(!leads(&other.raft));
            founder.start().await
        });
        wiped.applies("first").await;
    });
}
