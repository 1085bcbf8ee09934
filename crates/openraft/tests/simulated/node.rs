//! Starts the parts of a simulated node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftMetrics};
use replink_openraft::{Directory, Group, Network, Replica};
use replink_tokio::transport::config::{Address, ConfigBuilder};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, Config, ReplicaId};
use tokio::sync::watch;
use tokio::time::sleep;
use turmoil::Sim;

use crate::storage::{Log, Machine};
use crate::{Runtime, Types};

pub(crate) type Raft = openraft::Raft<Types, Machine>;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The time that a message takes in [`simulation`].
pub(crate) const LATENCY: Duration = Duration::from_millis(10);

/// Returns the ID of the `n`th node. It fits neither in a slot nor in 64 bits.
pub(crate) fn node_id(n: u8) -> u128 {
    (1 << 100) + u128::from(n)
}

pub(crate) fn host(n: u8) -> String {
    format!("host-{n}")
}

pub(crate) fn address(n: u8) -> Address {
    format!("{}:7400", host(n)).parse().unwrap()
}

pub(crate) fn replica(n: u8) -> Replica {
    Replica::new(ReplicaId(n), address(n), 0)
}

pub(crate) fn founders(count: u8) -> BTreeMap<u128, Replica> {
    (0..count).map(|n| (node_id(n), replica(n))).collect()
}

pub(crate) fn config(founders: u8) -> ConfigBuilder {
    let config = Config::builder("raft").shared_secret(Secret::new(vec![7; 32]).unwrap());
    (0..founders).fold(config, |config, n| config.node(ReplicaId(n), address(n)))
}

pub(crate) fn raft_config() -> openraft::Config {
    openraft::Config {
        heartbeat_interval: 200,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        enable_pre_vote: Some(true),
        max_in_snapshot_log_to_keep: 0,
        ..openraft::Config::default()
    }
}

/// What survives a node's crash.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    log: Log,
    pub(crate) machine: Machine,
    /// While this is set, appends wait, and with them the whole `Raft`.
    pub(crate) is_stalled: watch::Sender<bool>,
}

impl Disk {
    pub(crate) fn lines(&self) -> Vec<String> {
        self.machine.lines.borrow().clone()
    }

    /// Starts a `Raft` on this disk, and serves it.
    pub(crate) async fn start(
        &self,
        id: u128,
        config: openraft::Config,
        group: &Group<impl Directory<Types>>,
    ) -> Raft {
        let raft =
            Raft::new(id, Arc::new(config), group.clone(), self.clone(), self.machine.clone()).await.unwrap();
        group.serve(&raft);
        raft
    }
}

impl RaftLogStorage<Types> for Disk {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Log {
        self.log.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.log.save_vote(vote).await
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>> + Send>(
        &mut self,
        entries: I,
        flushed: IOFlushed<Types>,
    ) -> io::Result<()>
    where
        I::IntoIter: Send,
    {
        self.is_stalled.subscribe().wait_for(|&is_stalled| !is_stalled).await.unwrap();
        self.log.append(entries, flushed).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.log.purge(last).await
    }
}

pub(crate) fn metrics(raft: &Raft) -> RaftMetrics<Types> {
    raft.metrics().borrow_watched().clone()
}

/// Returns whether `raft` is a leader that a quorum has confirmed. Only then does it accept writes.
pub(crate) fn leads(raft: &Raft) -> bool {
    raft.is_leader() && raft.metrics().borrow_watched().last_quorum_acked.is_some()
}

/// Waits for `condition`. The simulation fails if that takes too long.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(LATENCY).await;
    }
}

/// Returns a simulation with a fixed latency, which fails after two minutes.
pub(crate) fn simulation() -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(0)
        .tick_duration(LATENCY / 2)
        .min_message_latency(LATENCY)
        .max_message_latency(LATENCY)
        .simulation_duration(120 * SECOND)
        .build()
}

/// Runs `program` on host `n`. The host stays up afterwards, so that its tasks keep answering.
pub(crate) fn run_host(sim: &mut Sim<'_>, n: u8, program: impl AsyncFnOnce() + 'static) {
    let program = std::cell::Cell::new(Some(program));
    sim.host(host(n), move || {
        let program = program.take().unwrap();
        Runtime::scope(n.into(), async move {
            program().await;
            std::future::pending().await
        })
    });
}

/// Runs `test` on host `n`, and the simulation until it ends.
pub(crate) fn run_test(mut sim: Sim<'_>, n: u8, test: impl AsyncFnOnce() + 'static) {
    sim.client(
        host(n),
        Runtime::scope(n.into(), async move {
            test().await;
            Ok(())
        }),
    );
    sim.run().unwrap();
}

/// Starts the founder `n` with a network that is being served, and waits for its peers.
pub(crate) async fn connect(config: ConfigBuilder, n: u8) -> (Network, Cluster) {
    let (cluster, incoming) = start_cluster(config.build().unwrap(), ReplicaId(n), 0).await.unwrap();
    let network = Network::new(cluster.clone());
    tokio::spawn(network.clone().serve(incoming, drop));
    for peer in cluster.peers() {
        cluster.wait_for_peer(peer.id).await.unwrap();
    }
    (network, cluster)
}
