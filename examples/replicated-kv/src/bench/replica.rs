//! Runs and measures a benchmark cluster in this process, with one thread per replica.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use openraft::{BasicNode, ServerState};
use replink_tokio::into_shards;
use replink_transport::config::{Config, Policy};
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::Secret;
use replink_transport::node::{Node, NodeOptions};
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet, spawn_local};

use super::{COURSES, Course, Transport, tcp};
use crate::leader::Leader;
use crate::peers::{Ask, Mode, Network, Peers, Serving, run_shard};
use crate::status::Observer;
use crate::storage::{self, Medium};
use crate::types::{Raft, Write};

const REPLICAS: u8 = 3;

/// How long the clients write before the measurement starts.
const WARM_UP: Duration = Duration::from_millis(200);

/// The timeout for elections and for catching up.
const BEGIN_MAX: Duration = Duration::from_secs(20);

/// The replica that is elected after the leader dies. It is always the same one, after the same timeout, so
/// failover times differ only by the transport.
const SUCCESSOR: u8 = 1;

/// The election timeout, in milliseconds.
const PATIENCE: u64 = 300;

/// The number of keys that each client cycles through.
const KEYS: u64 = 256;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The resources of one replica, and the addresses of all.
struct Place {
    id: u8,
    listener: TcpListener,
    addresses: BTreeMap<u64, SocketAddr>,
    directory: TempDir,
}

/// The results for one cluster.
pub(super) struct Measured {
    /// Writes per second, for each workload.
    pub(super) rates: Vec<f64>,
    /// The time from the leader's death to the first write that its successor commits.
    pub(super) failover: Duration,
}

/// The progress of a run, broadcast to the replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Led,
    LeaderIsGone,
    Over,
}

/// Starts a cluster, measures its throughput, then kills the leader and measures the failover.
pub(super) fn run_cluster(
    transport: Transport,
    medium: Medium,
    window: Duration,
) -> Result<Measured, Failure> {
    let mut places = Vec::new();
    for id in 0..REPLICAS {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        places.push(Place { id, listener, addresses: BTreeMap::new(), directory: TempDir::new()? });
    }
    let addresses: BTreeMap<u64, SocketAddr> = places
        .iter()
        .map(|place| Ok((place.id.into(), place.listener.local_addr()?)))
        .collect::<io::Result<_>>()?;
    for place in &mut places {
        place.addresses.clone_from(&addresses);
    }
    let (stage, stages) = watch::channel(Stage::Led);
    let mut threads = Vec::new();
    for place in places {
        let stages = stages.clone();
        threads.push(thread::Builder::new().name(format!("replica-{}", place.id)).spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let run = run(place, transport, medium, window, stages);
            let result = LocalSet::new().block_on(&runtime, run);
            runtime.shutdown_background();
            result
        })?);
    }
    let mut threads = threads.into_iter();
    let mut next = || {
        let thread = threads.next().ok_or("a cluster has three replicas")?;
        thread.join().map_err(|_| "a replica panicked")?
    };
    let (rates, died) = next()?;
    stage.send_replace(Stage::LeaderIsGone);
    let (_, succeeded) = next()?;
    stage.send_replace(Stage::Over);
    next()?;
    Ok(Measured { rates, failover: succeeded.saturating_duration_since(died) })
}

/// Runs one replica, and returns its rates (empty unless it is replica 0) and the time at which it finished.
///
/// Replica 0 leads, measures, and then drops all its connections abruptly. `SUCCESSOR` takes over and
/// finishes after its first write.
async fn run(
    place: Place,
    transport: Transport,
    medium: Medium,
    window: Duration,
    mut stages: watch::Receiver<Stage>,
) -> Result<(Vec<f64>, Instant), Failure> {
    let (id, addresses) = (place.id, place.addresses.clone());
    let (log, state) = storage::open(place.directory.path(), medium)?;
    // Keeps the node alive until this replica returns. The leader drops it without a graceful close.
    let mut node_runs = None;
    let raft = match transport {
        Transport::Replink => {
            let node =
                Node::with_listener(config(&addresses)?, NodeOptions::new(ReplicaId(id)), place.listener)?;
            let shard = into_shards(node, 1)?.pop().ok_or("the node has no shard")?;
            let peers = Peers::new(shard.handle())?;
            let raft = engine(id, peers.clone(), log, state).await?;
            let leader = Leader::new(raft.clone(), None);
            let observer = Observer::new(raft.clone(), peers.clone(), String::new());
            let serving = Serving { raft: raft.clone(), leader, observer };
            let (mode, modes) = watch::channel(Mode::Serve);
            let handle = shard.handle();
            let sharding = spawn_local(run_shard(shard, peers, serving, modes));
            node_runs = Some((handle, sharding, mode));
            raft
        }
        Transport::Tcp => {
            let raft = engine(id, tcp::TcpPeers::new(addresses.clone()), log, state).await?;
            place.listener.set_nonblocking(true)?;
            let listener = tokio::net::TcpListener::from_std(place.listener)?;
            tokio::spawn(tcp::serve(listener, raft.clone()));
            raft
        }
        #[cfg(feature = "tonic")]
        Transport::Tonic => {
            let peers = super::tonic::TonicPeers::new(&addresses)?;
            let raft = engine(id, peers, log, state).await?;
            place.listener.set_nonblocking(true)?;
            let listener = tokio::net::TcpListener::from_std(place.listener)?;
            tokio::spawn(super::tonic::serve(listener, raft.clone()));
            raft
        }
    };
    let mut rates = Vec::new();
    if id == 0 {
        let nodes = addresses.iter().map(|(&id, address)| (id, BasicNode::new(address)));
        raft.initialize(nodes.collect::<BTreeMap<_, _>>()).await?;
        let leads = raft.wait(Some(BEGIN_MAX)).state(ServerState::Leader, "the first replica leads").await;
        leads?;
        write_until_all_have_it(&raft).await?;
        for course in COURSES {
            rates.push(measure(&raft, course, window).await?);
        }
        write_until_all_have_it(&raft).await?;
        return Ok((rates, Instant::now()));
    }
    if id == SUCCESSOR {
        stages.wait_for(|stage| *stage == Stage::LeaderIsGone).await?;
        raft.runtime_config().elect(true);
        raft.wait(Some(BEGIN_MAX)).state(ServerState::Leader, "the successor leads").await?;
        raft.client_write(Write::Delete { key: "none".to_owned() }).await?;
        return Ok((rates, Instant::now()));
    }
    stages.wait_for(|stage| *stage == Stage::Over).await?;
    raft.shutdown().await?;
    if let Some((handle, sharding, _mode)) = node_runs {
        handle.shutdown();
        sharding.await??;
    }
    Ok((rates, Instant::now()))
}

fn config(addresses: &BTreeMap<u64, SocketAddr>) -> Result<Config, Failure> {
    let mut builder = Config::builder("bench").sealed(Policy::Required);
    for (&id, &address) in addresses {
        builder = builder.node(ReplicaId(u8::try_from(id)?), address);
    }
    Ok(builder.shared_secret(Secret::new(vec![b'b'; 32])?).build()?)
}

async fn engine<P: Ask>(
    id: u8,
    peers: P,
    log: storage::LogStore,
    state: storage::StateMachine,
) -> Result<Raft, Failure> {
    let config = openraft::Config {
        heartbeat_interval: 100,
        election_timeout_min: PATIENCE,
        election_timeout_max: PATIENCE + 1,
        // Only replica 0 may start an election while it lives, however busy the machine is.
        enable_elect: id == 0,
        ..openraft::Config::default()
    };
    Ok(Raft::new(id.into(), Arc::new(config.validate()?), Network::new(peers, &log), log, state).await?)
}

/// Commits a write and waits until every replica has it, since the followers may still be starting.
async fn write_until_all_have_it(raft: &Raft) -> Result<(), Failure> {
    let last = raft.client_write(Write::Delete { key: "none".to_owned() }).await?.log_id.index;
    let all = raft.wait(Some(BEGIN_MAX));
    let has = |metrics: &crate::types::RaftMetrics| {
        metrics.replication.as_ref().is_some_and(|replication| {
            replication.values().all(|has| has.is_some_and(|has| has.index >= last))
        })
    };
    all.metrics(has, "all replicas have the write").await?;
    Ok(())
}

/// Measures writes per second over `window`. If a busy machine commits nothing in that time, extends the
/// window.
async fn measure(raft: &Raft, course: Course, window: Duration) -> Result<f64, Failure> {
    let (written, over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut clients = JoinSet::new();
    for client in 0..course.clients {
        let (raft, written, over) = (raft.clone(), Arc::clone(&written), Arc::clone(&over));
        let value = bytes::Bytes::from(vec![b'v'; course.bytes]);
        clients.spawn(async move {
            let mut number = 0;
            while !over.load(Ordering::Relaxed) {
                let key = format!("key-{client}-{}", number % KEYS);
                raft.client_write(Write::Put { key, value: value.clone() }).await?;
                number += 1;
                written.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<(), Failure>(())
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let (begun, before) = (Instant::now(), written.load(Ordering::Relaxed));
    let (took, after) = loop {
        tokio::time::sleep(window).await;
        let seen = (begun.elapsed(), written.load(Ordering::Relaxed));
        if seen.1 > before || seen.0 > BEGIN_MAX {
            break seen;
        }
    };
    over.store(true, Ordering::Relaxed);
    while let Some(client) = clients.join_next().await {
        client??;
    }
    #[expect(clippy::cast_precision_loss, reason = "the count is far below 2^52")]
    Ok((after - before) as f64 / took.as_secs_f64())
}
