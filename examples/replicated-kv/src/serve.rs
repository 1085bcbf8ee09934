//! The `serve` command: starts one replica, runs it, and shuts it down or hands it to a successor process.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::{BasicNode, SnapshotPolicy};
use replink_tokio::into_shards;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions};
use tokio::net::{TcpListener, UnixStream};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::timeout;

use crate::http::{self, Http};
use crate::leader::{CHANGE_MAX, Leader};
use crate::peers::{Mode, Network, Peers, Serving, run_shard};
use crate::roster::{self, Roster, follow, members};
use crate::status::Observer;
use crate::storage::{self, Medium};
use crate::store::Store;
use crate::types::{Raft, RaftMetrics};
use crate::upgrade::{self, UPGRADE_MAX, Upgrades, when_free, when_given};

/// The leader's heartbeat interval, in milliseconds.
const HEARTBEAT: u64 = 100;

/// The range of the election timeout, in milliseconds. A follower starts an election after the upper bound
/// (openraft's leader lease) plus a random time within the range.
const ELECTION: (u64, u64) = (300, 600);

/// The default number of log entries between snapshots.
pub const SNAPSHOT_ENTRIES: u64 = 5000;

/// How much of the log is kept after compaction, in snapshot intervals. The retained entries serve followers
/// that lag slightly, and a follower that is still receiving an older snapshot.
const ENTRIES_KEPT: u64 = 2;

/// The size of a snapshot chunk, in bytes.
const SNAPSHOT_PIECE: u64 = 1024 * 1024;
/// The timeout for the last chunk of a snapshot, in milliseconds. It includes installing the snapshot.
const SNAPSHOT_PIECE_TIME: u64 = 60_000;

/// How long shutdown waits for HTTP requests in flight.
const HTTP_END_MAX: Duration = Duration::from_secs(1);

/// How long shutdown waits for the links to close gracefully.
const STOP_MAX: Duration = Duration::from_secs(5);

/// The options of [`serve`].
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "mirrors the command line")]
pub struct ServeOptions {
    /// The path of `cluster.toml`.
    pub config: PathBuf,
    /// The ID of this replica.
    pub replica: u8,
    /// The address of the HTTP API. With port 0 the OS chooses a port.
    pub http: SocketAddr,
    /// The data directory.
    pub directory: PathBuf,
    /// Whether to take over from the process that is running this replica.
    pub take_over: bool,
    /// The number of log entries between snapshots.
    pub snapshot_entries: u64,
    /// Whether to stop when standard input is closed, which tells a child process that its parent has exited.
    pub until_stdin_ends: bool,
}

type Failure = Box<dyn Error + Send + Sync>;

/// Runs a replica until SIGTERM, SIGINT or a hot upgrade. SIGHUP reloads the configuration.
///
/// # Errors
///
/// Fails if the replica cannot start, or stops because of a storage, network or hand-off error.
pub fn serve(options: ServeOptions) -> Result<(), Failure> {
    // All network I/O runs on this one thread, so an incoming request needs no thread hop. The log has its
    // own thread for disk writes.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let result = LocalSet::new().block_on(&runtime, run(options));
    // Do not wait for blocking tasks: the one that reads standard input cannot be cancelled.
    runtime.shutdown_background();
    result
}

async fn run(options: ServeOptions) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let (replica, id) = (ReplicaId(options.replica), u64::from(options.replica));
    // Validate first, before `storage::open` recreates missing files and before the running process is asked
    // to stop.
    storage::is_claimed(&options.directory, &roster::check(&options.config)?, replica)?;
    let mut predecessor = if options.take_over { Some(upgrade::ask(&options.directory)?) } else { None };
    let open = async || storage::open(&options.directory, Medium::Disk);
    let (log, state) = when_given(predecessor.as_mut(), open).await?;
    let stored = match log.last_membership(state.applied()?.0)? {
        Some(membership) => membership,
        None => state.applied()?.1,
    };
    let mut roster = Roster::new(options.config.clone(), replica);
    let begun = members(&stored);
    let (config, seed) = roster.load(&begun)?;
    let seed = if log.is_pristine() { seed } else { BTreeMap::new() };
    let name = config.name.clone();
    let node = match &predecessor {
        Some(stream) => {
            Node::take_over(config, NodeOptions::new(replica), stream, Instant::now() + UPGRADE_MAX)?
        }
        None => Node::bind(config, NodeOptions::new(replica))?,
    };
    // Claim the directory only once the node has started, so that a mistyped ID or name can still be
    // corrected.
    storage::claim(&options.directory, &name, replica)?;
    let listen = async || TcpListener::bind(options.http).await;
    let listener = if predecessor.is_some() { when_free(listen).await? } else { listen().await? };
    let address = listener.local_addr()?;
    let mut shards = into_shards(node, 1)?;
    let shard = shards.pop().ok_or("the node has no shard")?;
    let handle = shard.handle();
    let peers = Peers::new(handle.clone())?;
    let (reader, ending) = (state.reader(), state.ending());
    let config = engine_config(name, options.snapshot_entries)?;
    let led = log.led_by(id);
    let raft = Raft::new(id, config, Network::new(peers.clone(), &log), log, state).await?;
    let leader = Leader::new(raft.clone(), led);
    tokio::spawn(leader.clone().end_changes(CHANGE_MAX));
    let observer = Observer::new(raft.clone(), peers.clone(), address.to_string());
    let serving = Serving { raft: raft.clone(), leader: leader.clone(), observer: observer.clone() };
    let (mode, modes) = watch::channel(Mode::Serve);
    let mut sharding = spawn_local(run_shard(shard, peers.clone(), serving, modes));
    found(&raft, seed).await?;
    let (ask_reload, asked) = mpsc::channel(1);
    tokio::spawn(follow(roster, begun, raft.clone(), handle.clone(), asked));
    let store = Store { id, raft: raft.clone(), peers, leader, state: reader };
    let (end_http, http_ends) = oneshot::channel::<()>();
    let http_ends = async { drop(http_ends.await) };
    let mut serving_http = tokio::spawn(http::run(listener, Http { store, observer }, http_ends));
    let upgrades = Upgrades::listen(&options.directory);
    say(&format!("replica {replica}: http://{address}/"))?;

    let end = loop {
        tokio::select! {
            signal = signals.next(options.until_stdin_ends) => match signal {
                // If the channel is full, the pending reload will read the same file.
                Signal::Reload => drop(ask_reload.try_send(())),
                Signal::Stop => break End::Stop,
            },
            successor = upgrades.asked() => break End::HandOver(successor),
            failure = failed(&raft) => break End::Failed(failure),
            ended = &mut sharding => return Err(end_of("the node", ended)),
            ended = &mut serving_http => break End::Failed(end_of("HTTP", ended)),
        }
    };
    // Close the socket now, so that a second successor fails at once instead of waiting.
    drop(upgrades);
    drop(end_http);
    if !serving_http.is_finished() && timeout(HTTP_END_MAX, &mut serving_http).await.is_err() {
        serving_http.abort();
    }
    if matches!(end, End::HandOver(_)) {
        mode.send_replace(Mode::Pause);
    }
    raft.shutdown().await?;
    // Cancel snapshots only after Raft has stopped, or it would treat the cancellation as a disk failure.
    ending.begin();
    let result = match end {
        End::Stop => {
            handle.shutdown();
            Ok(())
        }
        End::Failed(failure) => {
            handle.shutdown();
            Err(failure)
        }
        End::HandOver(successor) => {
            let ready = upgrade::until_ready(&successor).await;
            mode.send_replace(Mode::HandOver);
            let handed = match ready {
                Ok(()) => upgrade::hand_over(successor, handle.clone()).await,
                Err(error) => Err(error),
            };
            if handed.is_err() {
                // Raft has already stopped, so this process cannot resume. Close the remaining links
                // gracefully.
                handle.shutdown();
            }
            handed.map_err(|error| format!("hand-off to the new process failed: {error}").into())
        }
    };
    if !sharding.is_finished() && timeout(handle.leave_max().min(STOP_MAX), sharding).await.is_err() {
        tracing::warn!("timed out waiting for links to close; exiting anyway");
    }
    result
}

/// Why the replica stops.
enum End {
    Stop,
    Failed(Failure),
    /// A successor process has connected to the upgrade socket.
    HandOver(UnixStream),
}

fn engine_config(name: String, snapshot_entries: u64) -> Result<Arc<openraft::Config>, Failure> {
    let config = openraft::Config {
        cluster_name: name,
        heartbeat_interval: HEARTBEAT,
        election_timeout_min: ELECTION.0,
        election_timeout_max: ELECTION.1,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
        max_in_snapshot_log_to_keep: snapshot_entries.saturating_mul(ENTRIES_KEPT),
        replication_lag_threshold: snapshot_entries,
        snapshot_max_chunk_size: SNAPSHOT_PIECE,
        install_snapshot_timeout: SNAPSHOT_PIECE_TIME,
        ..openraft::Config::default()
    };
    Ok(Arc::new(config.validate()?))
}

/// Writes the initial membership as the first entry of an empty log. Every founding replica writes the same
/// entry.
async fn found(raft: &Raft, seed: BTreeMap<u64, BasicNode>) -> Result<(), Failure> {
    if !seed.is_empty() {
        tracing::info!("the log is empty; initializing the cluster with replicas {:?}", seed.keys());
        raft.initialize(seed).await?;
    }
    Ok(())
}

/// Waits until Raft stops with a fatal error, and returns it.
async fn failed(raft: &Raft) -> Failure {
    let mut metrics = raft.metrics();
    let failed = |metrics: &RaftMetrics| metrics.running_state.is_err();
    match metrics.wait_for(failed).await {
        Ok(metrics) => match &metrics.running_state {
            Err(error) => error.to_string().into(),
            Ok(()) => "Raft stopped".into(),
        },
        Err(error) => error.into(),
    }
}

fn end_of(what: &str, ended: Result<io::Result<()>, tokio::task::JoinError>) -> Failure {
    match ended {
        Ok(Ok(())) => format!("{what} stopped").into(),
        Ok(Err(error)) => format!("{what} stopped: {error}").into(),
        Err(error) => format!("{what} stopped: {error}").into(),
    }
}

enum Signal {
    Reload,
    Stop,
}

/// The sources of reload and stop requests: Unix signals and, optionally, the end of standard input.
struct Signals {
    hang_up: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    stdin: Option<JoinHandle<()>>,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            hang_up: signal(SignalKind::hangup())?,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            stdin: None,
        })
    }

    async fn next(&mut self, until_stdin_ends: bool) -> Signal {
        if until_stdin_ends && self.stdin.is_none() {
            self.stdin = Some(tokio::task::spawn_blocking(|| {
                // Discard the input. A read error counts as end of input.
                let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            }));
        }
        let stdin = async {
            match &mut self.stdin {
                Some(stdin) => drop(stdin.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.hang_up.recv() => Signal::Reload,
            _ = self.interrupt.recv() => Signal::Stop,
            _ = self.terminate.recv() => Signal::Stop,
            () = stdin => Signal::Stop,
        }
    }
}

/// Writes a line to standard output and flushes it.
pub(crate) fn say(line: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}")?;
    stdout.flush()
}
