//! [`Cluster`]: three replicas, and the clients that write to their leader.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use openraft::{RaftNetworkFactory, SnapshotPolicy};
use rand_08::RngCore;
use replink_openraft_09::{Encoding, Group, Network, Replica};
use replink_openraft_tests::disk::Disk;
use replink_tokio::transport::handshake::Secret;
use replink_tokio::{ClusterOptions, Config, ReplicaId};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::{Command, Raft, Result, Types, tcp};

const REPLICAS: u8 = 3;
const LEADER: ReplicaId = ReplicaId(0);

/// How long a step may overrun before the benchmark fails.
const PATIENCE: Duration = Duration::from_secs(120);

/// The network of a cluster.
#[derive(Clone, Copy)]
pub(crate) enum Contender {
    Tcp,
    Replink { encoding: Encoding, checks_entries: bool },
}

/// Clients that each wait for one write before they start the next.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) value_size: usize,
    pub(crate) clients: usize,
}

pub(crate) struct Cluster {
    leader: Node,
    /// Each replica has a runtime with one thread. The first is the leader's, and also runs the clients.
    runtimes: Vec<Runtime>,
    _followers: Vec<Node>,
}

#[derive(Clone)]
struct Node {
    raft: Raft,
    /// The group that checks each entry before it is proposed.
    checker: Option<Group>,
}

impl Cluster {
    pub(crate) fn start(contender: Contender) -> Result<Self> {
        let mut config = Config::builder("raft-writes").shared_secret(Secret::new(random_bytes(32))?);
        let mut listeners = Vec::new();
        for id in (0..REPLICAS).map(ReplicaId) {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            config = config.node(id, listener.local_addr()?);
            listeners.push((id, listener));
        }
        let config = config.heartbeat_timeout(PATIENCE).build()?;

        let mut runtimes = Vec::new();
        let mut nodes = Vec::new();
        // The leader starts last, because it waits for its links.
        for (id, listener) in listeners.into_iter().rev() {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            nodes.push(runtime.block_on(Node::start(contender, config.clone(), id, listener))?);
            runtimes.push(runtime);
        }
        runtimes.reverse();
        let leader = nodes.pop().ok_or("the cluster has no replica")?;
        runtimes[0].block_on(leader.found(&config))?;
        Ok(Self { leader, runtimes, _followers: nodes })
    }

    /// Applies `load` for `duration`, and returns the writes per second. Every client writes at least once.
    pub(crate) fn measure(&self, load: Load, duration: Duration) -> Result<f64> {
        let value = random_bytes(load.value_size);
        let start = Instant::now();
        let writes = async {
            let client = |_| tokio::spawn(self.leader.clone().write_until(start + duration, value.clone()));
            let counts = try_join_all((0..load.clients).map(client)).await?;
            // A commit needs only one follower. A network must not gain by leaving the other behind.
            self.leader.wait_for_followers().await?;
            counts.into_iter().sum::<Result<u32>>()
        };
        let writes = self.runtimes[0].block_on(async { timeout(duration + PATIENCE, writes).await })??;
        Ok(f64::from(writes) / start.elapsed().as_secs_f64())
    }
}

impl Node {
    async fn start(
        contender: Contender,
        config: Config,
        id: ReplicaId,
        listener: TcpListener,
    ) -> Result<Self> {
        let Contender::Replink { encoding, checks_entries } = contender else {
            let raft = start_raft(id, tcp::Network).await?;
            listener.set_nonblocking(true)?;
            tokio::spawn(tcp::serve(listener.try_into()?, raft.clone()));
            return Ok(Self { raft, checker: None });
        };
        let options = ClusterOptions::new(id).listener(listener);
        let (cluster, incoming) = replink_tokio::Cluster::start(config, options).await?;
        if id == LEADER {
            // After a lost request for a vote, the election would start again only seconds later.
            for peer in cluster.peers() {
                timeout(PATIENCE, cluster.wait_for_peer(peer.id)).await??;
            }
        }
        let network = Network::new(cluster).encoding(encoding);
        let group = network.group(0);
        let raft = start_raft(id, group.clone()).await?;
        group.serve(&raft);
        tokio::spawn(network.serve(incoming, drop));
        Ok(Self { raft, checker: checks_entries.then_some(group) })
    }

    /// Makes this node the leader of the nodes in `config`.
    async fn found(&self, config: &Config) -> Result {
        let founders = config.nodes.iter().map(|node| (node.id.0.into(), Replica::from(node)));
        self.raft.initialize(founders.collect::<BTreeMap<u128, _>>()).await?;
        self.raft.wait(Some(PATIENCE)).applied_index_at_least(Some(1), "the election").await?;
        self.wait_for_followers().await
    }

    /// Returns the number of writes.
    async fn write_until(self, end: Instant, value: Vec<u8>) -> Result<u32> {
        let mut writes = 0;
        while writes == 0 || Instant::now() < end {
            let command = Command::Put { key: format!("key-{writes}"), value: value.clone() };
            if let Some(group) = &self.checker {
                group.check_entry(&self.raft, &command)?;
            }
            self.raft.client_write(command).await?;
            writes += 1;
        }
        Ok(writes)
    }

    async fn wait_for_followers(&self) -> Result {
        let have_caught_up = |metrics: &openraft::RaftMetrics<u128, Replica>| {
            let mut matched = metrics.replication.iter().flat_map(BTreeMap::values);
            matched.all(|log_id| log_id.map(|log_id| log_id.index) == metrics.last_log_index)
        };
        self.raft.wait(Some(PATIENCE)).metrics(have_caught_up, "the followers").await?;
        Ok(())
    }
}

async fn start_raft(id: ReplicaId, network: impl RaftNetworkFactory<Types>) -> Result<Raft> {
    let config = openraft::Config {
        // A slow machine must neither change the leader nor make it repeat appends.
        enable_elect: id == LEADER,
        heartbeat_interval: 5000,
        election_timeout_min: 6000,
        election_timeout_max: 7000,
        // Each snapshot lets the log drop entries, which bounds its memory.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(500),
        ..openraft::Config::default()
    };
    let disk = Disk::<Types>::default();
    Ok(Raft::new(id.0.into(), config.into(), network, disk.clone(), disk.machine).await?)
}

fn random_bytes(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    rand_08::thread_rng().fill_bytes(&mut bytes);
    bytes
}
