//! Machines whose nodes a test starts, stops and wipes. The test is host 9.
//!
//! The line `history N` commits a history. A node's replay can be halted at the line [`BARRIER`].

use std::cell::Cell;
use std::rc::Rc;

use adapter::{Discovery, EmptyLogError, Network, join_as};
use futures_util::future::LocalBoxFuture;
use openraft::ChangeMembers;
use openraft::storage::RaftLogStorage;
use replink_tokio::turmoil::{join, start_cluster};
use replink_tokio::{Cluster, ClusterOptions, HistoryId, Incoming, Join, Joined, Received, ReplicaId};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::logs;
use crate::node::{
    Disk, LATENCY, Raft, SECOND, address, config, founders, leads, node_id, raft_config, replica, run_host,
    run_test, simulation, until,
};

pub(super) const BARRIER: &str = "barrier";

/// A machine, and what it keeps through a restart.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) n: u8,
    /// The number of hosts that found the cluster.
    founders: u8,
    jobs: UnboundedSender<LocalBoxFuture<'static, ()>>,
    pub(super) id: u128,
    pub(super) disk: Disk,
    pub(super) joined: Option<Joined>,
    /// While this is set, the node drops the append that has [`BARRIER`].
    pub(super) is_halted: Rc<Cell<bool>>,
}

pub(super) struct Node {
    pub(super) raft: Raft,
    pub(super) cluster: Cluster,
}

impl Host {
    async fn run<T: 'static>(&self, job: impl Future<Output = T> + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.jobs.send(Box::pin(async { drop(sender.send(job.await)) })).unwrap();
        result.await.unwrap()
    }

    pub(super) async fn start(&self) -> Node {
        self.try_start().await.unwrap()
    }

    /// Starts the node as the manual says: with an empty log, it calls `check_empty_log` first.
    pub(super) async fn try_start(&self) -> Result<Node, EmptyLogError> {
        self.run(self.clone().boot()).await
    }

    pub(super) async fn join(&mut self, contact: &Self) -> Node {
        let request = join_as(&self.id, Join::new(address(self.n), address(contact.n))).unwrap();
        let joined = self.run(async { join(&config(1).build().unwrap(), request).await }).await;
        self.joined = Some(joined.unwrap());
        self.start().await
    }

    async fn boot(mut self) -> Result<Node, EmptyLogError> {
        let mut file = config(self.founders.max(self.n + 1)).build().unwrap();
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
            let checked = group.check_empty_log(&self.id, 4 * SECOND).await;
            if checked.is_err() {
                cluster.shutdown(LATENCY).await;
            }
            may_found = checked? == Discovery::NoCluster;
        }
        follow_history(network, &self.disk);
        let settings = openraft::Config { max_payload_entries: 1, ..raft_config() };
        let raft = self.disk.start(self.id, settings, &group).await;
        group.drive_roster(&raft);
        if may_found {
            let _ = raft.initialize(founders(self.founders)).await; // Another founder may have been first.
        }
        Ok(Node { raft, cluster })
    }

    pub(super) fn has(&self, line: &str) -> bool {
        self.disk.lines().iter().any(|applied| applied == line)
    }

    pub(super) async fn applies(&self, line: &str) {
        until(|| self.has(line)).await;
    }
}

impl Node {
    pub(super) async fn stop(self) {
        self.raft.shutdown().await.unwrap();
        self.cluster.shutdown(LATENCY).await;
    }

    pub(super) async fn write(&self, lines: &[&str]) {
        until(|| leads(&self.raft)).await;
        for &line in lines {
            self.raft.client_write(line.to_owned()).await.unwrap();
        }
    }

    pub(super) async fn add_learner(&self, host: &Host) {
        self.raft.add_learner(host.id, replica(host.n), false).await.unwrap();
    }

    /// Removes the voter on `host`, and waits for the running nodes to apply that.
    pub(super) async fn remove(&self, host: &Host) {
        self.raft.change_membership(ChangeMembers::RemoveVoters([host.id].into()), false).await.unwrap();
        sleep(SECOND).await;
    }

    pub(super) async fn promote(&self, host: &Host) {
        self.raft.change_membership(ChangeMembers::AddVoterIds([host.id].into()), false).await.unwrap();
    }

    pub(super) fn history(&self) -> Option<u64> {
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

/// Runs `test` with `N` hosts, of which the first `founders` found the cluster.
pub(super) fn with_hosts<const N: usize>(founders: u8, test: impl AsyncFnOnce([Host; N]) + 'static) {
    logs::capture();
    let mut sim = simulation();
    let hosts = std::array::from_fn(|n| {
        let n = u8::try_from(n).unwrap();
        let (jobs, mut requested) = unbounded_channel::<LocalBoxFuture<'static, ()>>();
        run_host(&mut sim, n, async move || {
            while let Some(job) = requested.recv().await {
                job.await;
            }
        });
        Host {
            n,
            founders,
            jobs,
            id: node_id(n),
            disk: Disk::default(),
            joined: None,
            is_halted: Rc::default(),
        }
    });
    run_test(sim, 9, async move || test(hosts).await);
}

pub(super) async fn leader(nodes: &[Node]) -> &Node {
    until(|| nodes.iter().any(|node| leads(&node.raft))).await;
    nodes.iter().find(|node| leads(&node.raft)).unwrap()
}
