//! Faults that must not cost a leader its term, and faults that must. The three voters have openraft's
//! default timers.
//!
//! Node 0 leads. It dials the others, each through a relay that can close its connections. The test is host
//! 9.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use adapter::{Group, Network};
use futures_util::future::join_all;
use openraft::Config;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, Incoming, Received, ReplicaId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep};
use turmoil::net::{TcpListener, TcpStream};

use crate::Runtime;
use crate::node::{Disk, Raft, SECOND, config, founders, host, leads, metrics, node_id, run_test, until};
use crate::version::may_read;

const SEEDS: u64 = 3;

const TICK: Duration = Duration::from_millis(5);

/// The port behind the relay.
const OWN_PORT: u16 = 7401;

/// A follower gets more heartbeats in this time than its group's queue holds.
const STALL: Duration = Duration::from_secs(20);

/// A follower campaigns after at most 675 ms of silence. The rest allows for a split vote.
const REPLACEMENT_MAX: Duration = Duration::from_millis(1500);

/// A line that a node with [`Node::is_outdated`] cannot decode.
const NEW_COMMAND: &str = "a command of the next release";

struct Node {
    raft: RefCell<Raft>,
    disk: Disk,
    cluster: Cluster,
    /// The relay's connections.
    connections: Rc<RefCell<JoinSet<()>>>,
    /// While this is set, the node refuses an append with [`NEW_COMMAND`], as an earlier release of a server
    /// would.
    is_outdated: Rc<Cell<bool>>,
    /// Asks the node's host for a new `Raft`.
    restarts: mpsc::UnboundedSender<oneshot::Sender<Raft>>,
}

impl Node {
    fn raft(&self) -> Raft {
        self.raft.borrow().clone()
    }

    fn count(&self) -> usize {
        self.disk.machine.lines.borrow().len()
    }

    async fn write(&self, line: &str) {
        self.raft().client_write(line.to_owned()).await.unwrap();
    }

    async fn restart(&self) {
        let (sender, started) = oneshot::channel();
        self.restarts.send(sender).unwrap();
        self.raft.replace(started.await.unwrap());
    }
}

async fn relay(own_host: String, connections: Rc<RefCell<JoinSet<()>>>) {
    let listener = TcpListener::bind(("0.0.0.0", 7400)).await.unwrap();
    while let Ok((mut near, _)) = listener.accept().await {
        let own_host = own_host.clone();
        connections.borrow_mut().spawn_local(async move {
            let Ok(mut far) = TcpStream::connect((own_host, OWN_PORT)).await else { return };
            let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
        });
    }
}

/// Serves `network`. While `is_outdated`, turns [`NEW_COMMAND`] into invalid UTF-8 first.
async fn serve(network: Network, mut incoming: Incoming, is_outdated: Rc<Cell<bool>>) {
    while let Some(mut received) = incoming.recv().await {
        if is_outdated.get()
            && let Received::Request(request, _) = &mut received
            && let Some(at) =
                request.windows(NEW_COMMAND.len()).position(|bytes| bytes == NEW_COMMAND.as_bytes())
        {
            let mut spoiled = request.to_vec();
            spoiled[at] = 0xFF;
            *request = spoiled.into();
        }
        network.handle(received);
    }
}

async fn start_raft(n: u8, disk: &Disk, group: &Group) -> Raft {
    let settings = Config { max_in_snapshot_log_to_keep: 0, ..Config::default() };
    disk.start(node_id(n), settings, group).await
}

async fn run_node(n: u8, seed: u64, started: oneshot::Sender<Node>) {
    let connections = Rc::default();
    spawn_local(relay(host(n), Rc::clone(&connections)));
    let config = config(3).listen(std::net::SocketAddr::from(([0, 0, 0, 0], OWN_PORT))).build().unwrap();
    let (cluster, incoming) = start_cluster(config, ReplicaId(n), seed).await.unwrap();
    let network = Network::new(cluster.clone());
    let group = network.group(0);
    let is_outdated = Rc::default();
    spawn_local(serve(network, incoming, Rc::clone(&is_outdated)));
    let disk = Disk::default();
    let raft = start_raft(n, &disk, &group).await;
    until(|| cluster.peers().iter().all(|peer| peer.is_up)).await;
    if n == 0 {
        raft.initialize(founders(3)).await.unwrap();
    }
    let (restarts, mut requested) = mpsc::unbounded_channel();
    let node = Node { raft: raft.into(), disk: disk.clone(), cluster, connections, is_outdated, restarts };
    assert!(started.send(node).is_ok());
    while let Some(reply) = requested.recv().await {
        assert!(reply.send(start_raft(n, &disk, &group).await).is_ok());
    }
}

fn with_seed(seed: u64, test: impl AsyncFnOnce(&[Node; 3]) + 'static) {
    println!("seed {seed}");
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(TICK)
        .simulation_duration(120 * SECOND)
        .build();
    let [zero, one, two] = [0, 1, 2].map(|n| {
        let (sender, started) = oneshot::channel();
        let sender = RefCell::new(Some(sender));
        sim.host(host(n), move || {
            let node = run_node(n, seed, sender.take().unwrap());
            Runtime::scope(seed ^ (u64::from(n) << 32), async move {
                node.await;
                std::future::pending().await
            })
        });
        started
    });
    run_test(sim, 9, async move || {
        let nodes = [zero.await.unwrap(), one.await.unwrap(), two.await.unwrap()];
        until(|| leads(&nodes[0].raft())).await;
        nodes[0].write("first").await;
        until(|| nodes.iter().all(|node| node.count() == 1)).await;
        test(&nodes).await;
    });
}

/// Checks that no node campaigns during `fault` or after it, and that all of them get the next write.
fn keeps_term(fault: impl AsyncFnOnce(&[Node; 3]) + Copy + 'static) {
    for seed in 0..SEEDS {
        with_seed(seed, async move |nodes| {
            let votes = || nodes.each_ref().map(|node| metrics(&node.raft()).vote);
            let before = votes();
            fault(nodes).await;
            sleep(SECOND).await;
            assert_eq!(votes(), before);
            nodes[0].write("last").await;
            until(|| nodes.iter().all(|node| node.count() == nodes[0].count())).await;
        });
    }
}

/// Lets `follower` miss a line that the leader then purges, and restarts it. Returns while it installs the
/// snapshot.
async fn stall_installation(leader: &Node, follower: &Node) {
    follower.raft().shutdown().await.unwrap();
    follower.disk.machine.is_stalled.send_replace(true);
    leader.write("missed").await;
    let raft = leader.raft();
    raft.trigger().snapshot().await.unwrap();
    until(|| metrics(&raft).purged == metrics(&raft).last_applied).await;
    follower.restart().await;
    until(|| follower.disk.machine.is_stalled.receiver_count() > 0).await;
}

async fn assert_is_replaced(followers: &[Node]) {
    let start = Instant::now();
    until(|| followers.iter().any(|node| metrics(&node.raft()).state.is_leader())).await;
    assert!(start.elapsed() < REPLACEMENT_MAX, "it took {:?}", start.elapsed());
}

#[test]
fn a_leader_keeps_its_term_and_soon_replicates_again_after_resets() {
    keeps_term(async |[leader, follower, _]| {
        for _ in 0..4 {
            // Let the link last long enough to reset the dialer's backoff.
            sleep(SECOND * 22 / 10).await;
            follower.connections.borrow_mut().abort_all();
            until(|| !leader.cluster.peers()[0].is_up).await;
            leader.write("during").await;
            until(|| leader.cluster.peers()[0].is_up).await;
            let returned = Instant::now();
            until(|| follower.disk.entries(..).len() == leader.disk.entries(..).len()).await;
            assert!(returned.elapsed() < SECOND / 10, "it took {:?}", returned.elapsed());
        }
    });
}

#[test]
fn a_leader_keeps_its_term_while_its_followers_flush_slowly() {
    keeps_term(async |[leader, blocked, unflushed]| {
        // The longer stall outlasts an append's time limit, after which the repeated append acts as a
        // heartbeat.
        for stall in [2 * SECOND, STALL] {
            let count = leader.count();
            // Nothing commits meanwhile, so no commit causes a heartbeat.
            blocked.disk.is_stalled.send_replace(true);
            unflushed.disk.is_flush_stalled.send_replace(true);
            tokio::join!(leader.write("slow"), async {
                sleep(stall).await;
                assert_eq!(leader.count(), count, "a heartbeat has acknowledged the entry");
                blocked.disk.is_stalled.send_replace(false);
                unflushed.disk.is_flush_stalled.send_replace(false);
            });
            sleep(SECOND).await;
        }
    });
}

#[test]
fn a_leader_keeps_its_term_while_a_follower_installs_a_snapshot_slowly() {
    keeps_term(async |[leader, follower, _]| {
        stall_installation(leader, follower).await;
        sleep(STALL).await;
        follower.disk.machine.is_stalled.send_replace(false);
    });
}

#[test]
fn a_leader_that_stops_or_whose_disk_hangs_is_replaced() {
    for seed in 0..SEEDS {
        with_seed(seed, async |nodes| {
            nodes[0].raft().shutdown().await.unwrap();
            assert_is_replaced(&nodes[1..]).await;
        });
        with_seed(seed, async |nodes| {
            nodes[0].disk.is_stalled.send_replace(true);
            tokio::select! {
                () = nodes[0].write("hangs") => panic!("the disk has not hung"),
                () = assert_is_replaced(&nodes[1..]) => {}
            }
        });
    }
}

/// Proposes [`NEW_COMMAND`], and then `later` lines, of which a dozen fill a batch.
async fn propose_new_command(leader: &Node, later: usize) {
    let lines = std::iter::once(NEW_COMMAND.to_owned()).chain(vec!["x".repeat(20_000); later]);
    join_all(lines.map(async |line| drop(leader.raft().client_write(line).await))).await;
}

#[test]
fn a_leader_is_replaced_if_no_follower_can_decode_its_entry() {
    for (seed, later) in [(0, 0), (1, 40), (2, 40)] {
        with_seed(seed, async move |nodes| {
            let [leader, followers @ ..] = nodes;
            for node in followers {
                node.is_outdated.set(true);
            }
            // Each read sends heartbeats too.
            let read = async {
                loop {
                    may_read(&leader.raft()).await;
                    sleep(SECOND / 10).await;
                }
            };
            tokio::select! {
                _ = async { tokio::join!(propose_new_command(leader, later), read) } => unreachable!(),
                () = assert_is_replaced(followers) => {}
            }
            until(|| followers.iter().any(|node| leads(&node.raft()))).await;
            followers.iter().find(|node| leads(&node.raft())).unwrap().write("second").await;
            until(|| nodes.iter().all(|node| node.disk.lines() == ["first", "second"])).await;
        });
    }
}

#[test]
fn a_leader_keeps_its_term_if_a_majority_can_decode_its_entry() {
    keeps_term(async |[leader, outdated, _]| {
        outdated.is_outdated.set(true);
        propose_new_command(leader, 40).await;
        sleep(2 * SECOND).await;
        outdated.is_outdated.set(false);
    });
}

#[test]
fn a_leader_commits_again_once_its_followers_can_decode_its_entry() {
    with_seed(0, async |[leader, followers @ ..]| {
        for node in followers {
            node.is_outdated.set(true);
            node.raft().runtime_config().elect(false);
        }
        tokio::join!(propose_new_command(leader, 0), async {
            sleep(2 * SECOND).await;
            assert_eq!(leader.count(), 1);
            for node in followers {
                node.is_outdated.set(false);
            }
        });
        until(|| followers.iter().all(|node| node.count() == 2)).await;
        assert!(may_read(&leader.raft()).await);
    });
}

#[test]
fn a_leader_whose_disk_hangs_sends_no_heartbeat_to_a_follower_that_it_waits_for() {
    with_seed(0, async |[leader, installing, flushing]| {
        stall_installation(leader, installing).await;
        flushing.disk.is_flush_stalled.send_replace(true);
        let last_heard = async |node: &Node| {
            node.raft().with_raft_state(openraft::RaftState::vote_last_modified).await.unwrap()
        };
        installing.raft().runtime_config().elect(false);
        flushing.raft().runtime_config().elect(false);
        let hang = async {
            sleep(SECOND / 8).await; // A leader on 0.10 takes writes only until its lease ends.
            leader.disk.is_stalled.send_replace(true);
            leader.write("hangs").await;
        };
        let check = async {
            sleep(2 * SECOND).await;
            flushing.disk.is_flush_stalled.send_replace(false);
            sleep(SECOND / 10).await; // It takes the heartbeats that have waited for its flush.
            let heard = [last_heard(installing).await, last_heard(flushing).await];
            sleep(SECOND).await;
            assert_eq!([last_heard(installing).await, last_heard(flushing).await], heard);
        };
        tokio::select! {
            () = leader.write("unflushed") => panic!("no follower has stored the entry"),
            () = hang => panic!("the disk has not hung"),
            () = check => {}
        }
    });
}

#[test]
fn a_leader_reads_each_entry_at_most_three_times_for_a_follower_that_is_behind() {
    with_seed(0, async |[leader, follower, _]| {
        follower.raft().shutdown().await.unwrap();
        for _ in 0..100 {
            leader.write(&"x".repeat(64 << 10)).await;
        }
        sleep(SECOND).await;
        follower.restart().await;
        leader.disk.reads.lock().unwrap().clear();
        until(|| follower.count() == leader.count()).await;
        let reads = leader.disk.reads.lock().unwrap();
        assert!(reads.values().all(|&count| count <= 3), "{reads:?}");
    });
}
