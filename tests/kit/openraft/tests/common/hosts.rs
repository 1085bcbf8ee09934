//! Machines whose nodes a test starts, stops and wipes. The test is host 9.
//!
//! A node starts as the manual says and as `examples/durable-log` does. It must make no check that those
//! lack, because such a check would hide a hole in the manual.
//!
//! The line `history N` commits a history. A node's replay can be halted at the line [`BARRIER`].

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use adapter::{Discovery, EmptyLogError, Group, Network, Replica, join_as};
use futures_util::future::LocalBoxFuture;
use openraft::ChangeMembers;
use openraft::storage::RaftLogStorage;
use replink_tokio::turmoil::{join, start_cluster};
use replink_tokio::{
    Cluster, ClusterOptions, Config, HistoryId, Incoming, Join, JoinError, Joined, Received, ReplicaId,
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::logs;
use crate::node::{
    Disk, LATENCY, Raft, SECOND, address, config, host, leads, node_id, raft_config, replica, run_host,
    run_test, simulation, until,
};

pub(super) const BARRIER: &str = "barrier";

/// A machine, and what it keeps through a restart.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) n: u8,
    /// The number of founders in this host's file.
    pub(super) founders: u8,
    /// Whether that file has IP addresses in place of the hosts' names.
    pub(super) lists_ips: bool,
    /// The host through which the node's usual command joins.
    pub(super) contact: Option<u8>,
    /// How long the operator lets a join or a check wait.
    pub(super) patience: Duration,
    jobs: UnboundedSender<LocalBoxFuture<'static, ()>>,
    pub(super) id: u128,
    pub(super) disk: Disk,
    /// The disk of another group, which then drives the roster.
    pub(super) roster_disk: Option<Disk>,
    pub(super) joined: Option<Joined>,
    /// While this is set, the node drops the append that has [`BARRIER`].
    pub(super) is_halted: Rc<Cell<bool>>,
}

pub(super) struct Node {
    pub(super) raft: Raft,
    /// The `Raft` on [`Host::roster_disk`].
    pub(super) roster_raft: Option<Raft>,
    pub(super) cluster: Cluster,
    network: Network,
}

/// Why a node has not started.
#[derive(Debug)]
pub(super) enum StartError {
    Join(JoinError),
    EmptyLog(EmptyLogError),
    /// The check of an empty log has outlasted [`Host::patience`].
    Waiting,
}

impl Host {
    async fn run<T: 'static>(&self, job: impl Future<Output = T> + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.jobs.send(Box::pin(async { drop(sender.send(job.await)) })).unwrap();
        result.await.unwrap()
    }

    pub(super) async fn start(&self) -> Node {
        self.run(self.clone().boot(false)).await.unwrap()
    }

    /// Runs the node's usual command, which joins if it has a contact and no stored answer.
    pub(super) async fn try_start(&mut self) -> Result<Node, StartError> {
        let must_join = self.contact.is_some() && self.joined.is_none();
        if must_join {
            self.joined = Some(self.ask_to_join().await.map_err(StartError::Join)?);
        }
        self.run(self.clone().boot(must_join)).await
    }

    pub(super) async fn ask_to_join(&self) -> Result<Joined, JoinError> {
        let request = Join::new(address(self.n), address(self.contact.unwrap())).timeout(self.patience);
        let request = join_as(&self.id, request).unwrap();
        self.run(async { join(&config(1).build().unwrap(), request).await }).await
    }

    pub(super) async fn join(&mut self, contact: &Self) -> Node {
        self.contact = Some(contact.n);
        self.joined = None;
        self.try_start().await.unwrap()
    }

    /// Loses all that the node has stored.
    pub(super) fn wipe(&mut self) {
        self.disk = Disk::default();
        self.roster_disk = self.roster_disk.take().map(|_| Disk::default());
        self.joined = None;
    }

    /// Returns the node's record in a membership.
    pub(super) fn record(&self) -> Replica {
        let Some(Joined { member, .. }) = &self.joined else { return replica(self.n) };
        Replica::new(member.id, member.address.clone(), member.joined)
    }

    fn file(&self) -> Config {
        let listed = |n| {
            if self.lists_ips { SocketAddr::new(turmoil::lookup(host(n)), 7400).into() } else { address(n) }
        };
        let nodes = 0..self.founders.max(self.n + 1);
        nodes.fold(config(0), |file, n| file.node(ReplicaId(n), listed(n))).build().unwrap()
    }

    async fn boot(self, has_just_joined: bool) -> Result<Node, StartError> {
        let mut file = self.file();
        let mut options = ClusterOptions::new(ReplicaId(self.n));
        if let Some(joined) = &self.joined {
            file = file.with_nodes(joined.roster.nodes()).unwrap();
            options = ClusterOptions::new(joined.member.id).joined_in(joined.roster.clone());
        }
        let (cluster, incoming) = start_cluster(file, options, 0).await.unwrap();
        let network = Network::new(cluster.clone());
        spawn_local(serve(network.clone(), incoming, Rc::clone(&self.is_halted)));
        follow_history(network.clone(), &self.disk);
        let mut rafts = Vec::new();
        for (id, disk) in (0..).zip(self.roster_disk.iter().chain([&self.disk])) {
            let group = network.group(id);
            let checked = if has_just_joined { Ok(None) } else { self.check(&group, disk.clone()).await };
            if checked.is_err() {
                shut_down(rafts.iter(), &cluster).await;
            }
            let may_found = checked? == Some(Discovery::NoCluster);
            let raft = disk.start(self.id, settings(), &group).await;
            if id == 0 {
                group.drive_roster(&raft);
            }
            if may_found {
                let _ = raft.initialize(self.first_membership()).await; // Another founder may have been first.
            }
            rafts.push(raft);
        }
        let raft = rafts.pop().unwrap();
        Ok(Node { raft, roster_raft: rafts.pop(), cluster, network })
    }

    /// Starts one more group on this host's running `node`, on an empty disk and without the check.
    pub(super) async fn start_later_group(&self, node: &Node) -> (Raft, Disk) {
        let (id, group, disk) = (self.id, node.network.group(2), Disk::default());
        self.run(async move { (disk.start(id, settings(), &group).await, disk) }).await
    }

    /// Returns `None` if `disk` has a log, which needs no check.
    async fn check(&self, group: &Group, mut disk: Disk) -> Result<Option<Discovery>, StartError> {
        if disk.get_log_state().await.unwrap().last_log_id.is_some() {
            return Ok(None);
        }
        let checked = timeout(self.patience, group.check_empty_log(&self.id, 4 * SECOND)).await;
        checked.map_err(|_| StartError::Waiting)?.map(Some).map_err(StartError::EmptyLog)
    }

    fn first_membership(&self) -> BTreeMap<u128, Replica> {
        let nodes = self.file().nodes;
        let founders = nodes.iter().take(self.founders.into());
        founders.map(|node| (node_id(node.id.0), Replica::from(node))).collect()
    }

    pub(super) fn has(&self, line: &str) -> bool {
        self.disk.lines().iter().any(|applied| applied == line)
    }

    pub(super) async fn applies(&self, line: &str) {
        until(|| self.has(line)).await;
    }
}

impl Node {
    /// Returns the `Raft` that drives the roster.
    pub(super) fn driver(&self) -> &Raft {
        self.roster_raft.as_ref().unwrap_or(&self.raft)
    }

    pub(super) async fn stop(self) {
        shut_down(self.roster_raft.iter().chain([&self.raft]), &self.cluster).await;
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

fn settings() -> openraft::Config {
    openraft::Config { max_payload_entries: 1, ..raft_config() }
}

async fn shut_down(rafts: impl Iterator<Item = &Raft>, cluster: &Cluster) {
    for raft in rafts {
        raft.shutdown().await.unwrap();
    }
    cluster.shutdown(LATENCY).await;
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
            lists_ips: false,
            contact: None,
            patience: 60 * SECOND,
            jobs,
            id: node_id(n),
            disk: Disk::default(),
            roster_disk: None,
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
