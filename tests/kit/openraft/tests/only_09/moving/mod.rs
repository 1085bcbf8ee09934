//! Follows `docs/cluster/moving.md`: three replicas move from a plain network to replink and back, while
//! their leader writes.

mod both;
mod plain;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use adapter::{InConfig, Network, Replica};
use openraft::SnapshotPolicy;
use replink_tokio::transport::config::Address;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, ReplicaId};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use turmoil::Sim;

use self::both::BothNetworks;
use self::plain::OldNetwork;
use crate::Runtime;
use crate::node::{Disk, LATENCY, Raft, SECOND, config, host, leads, node_id, raft_config};

/// The longest pause between two writes of one leader, in virtual time. It is below the shortest election
/// timeout.
const PAUSE_MAX: Duration = Duration::from_millis(450);

/// The longest pause during which the leader changes. It allows for a split vote.
const ELECTION_MAX: Duration = Duration::from_secs(6);

/// How many writes a restarting replica misses. It then needs a snapshot.
const MISSED_WRITES: usize = 25;

/// The server's setting for its network.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
enum Mode {
    #[default]
    Old,
    Both,
    Replink,
}

#[derive(Default)]
struct Machine {
    mode: Cell<Mode>,
    disk: Disk,
    cluster: RefCell<Option<Cluster>>,
}

/// An acknowledged write.
#[derive(Debug)]
struct Written {
    line: String,
    position: usize,
    term: u64,
    at: Duration,
}

#[derive(Default)]
struct World {
    machines: [Machine; 3],
    writes: RefCell<Vec<Written>>,
    old_calls: Rc<Cell<usize>>,
    starts: Cell<u64>,
}

impl World {
    async fn start_raft(&self, n: u8) -> Raft {
        let machine = &self.machines[usize::from(n)];
        let id = node_id(n);
        let settings =
            openraft::Config { snapshot_policy: SnapshotPolicy::LogsSinceLast(20), ..raft_config() };
        let log = machine.disk.clone();
        let state = machine.disk.machine.clone();
        if machine.mode.get() == Mode::Old {
            return Raft::new(id, settings.into(), OldNetwork, log, state).await.unwrap();
        }

        let config = config(3).build().unwrap();
        let directory = InConfig::new(&config, (0..3).map(|n| (node_id(n), ReplicaId(n)))).unwrap();
        let (cluster, incoming) = start_cluster(config, ReplicaId(n), self.starts.get()).await.unwrap();
        machine.cluster.replace(Some(cluster.clone()));
        let network = Network::new(cluster.clone());
        let group = network.group(0).directory(directory.clone());
        tokio::spawn(network.serve(incoming, drop));
        let raft = if machine.mode.get() == Mode::Both {
            let both = BothNetworks { old: OldNetwork, group: group.clone(), directory, cluster };
            Raft::new(id, settings.into(), both, log, state).await.unwrap()
        } else {
            Raft::new(id, settings.into(), group.clone(), log, state).await.unwrap()
        };
        group.serve(&raft);
        raft
    }

    async fn run_server(self: Rc<Self>, n: u8) -> turmoil::Result {
        let raft = self.start_raft(n).await;
        if self.machines[usize::from(n)].mode.get() != Mode::Replink {
            spawn_local(plain::serve(raft.clone(), Rc::clone(&self.old_calls)));
        }
        if n == 0 && !raft.is_initialized().await? {
            raft.initialize(BTreeMap::from([0, 1, 2].map(|n| (node_id(n), old_record(n))))).await?;
        }
        loop {
            sleep(5 * LATENCY).await;
            let line = format!("{n} at {:?}", turmoil::sim_elapsed());
            // openraft never answers a deposed leader's write if a snapshot replaces its entry.
            if leads(&raft)
                && let Ok(Ok(response)) = timeout(SECOND, raft.client_write(line.clone())).await
            {
                let term = response.log_id.leader_id.term;
                let at = turmoil::sim_elapsed().unwrap();
                self.writes.borrow_mut().push(Written { line, position: response.data, term, at });
            }
        }
    }

    /// Returns whether each replica that runs replink has a link with every other such replica, and no more.
    fn is_linked(&self) -> bool {
        let clusters: Vec<_> =
            self.machines.iter().filter_map(|machine| machine.cluster.borrow().clone()).collect();
        let links = |cluster: &Cluster| cluster.peers().iter().filter(|peer| peer.is_up).count();
        clusters.iter().all(|cluster| links(cluster) == clusters.len() - 1)
    }
}

/// Returns the record in the log. It has the old port, and no usable slot.
fn old_record(n: u8) -> Replica {
    Replica::new(ReplicaId(77), format!("{}:{}", host(n), plain::PORT).parse::<Address>().unwrap(), 0)
}

struct Operator {
    sim: Sim<'static>,
    world: Rc<World>,
}

impl Operator {
    /// Starts a cluster on the old network.
    fn new() -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(0)
            .tick_duration(LATENCY)
            .min_message_latency(LATENCY)
            .max_message_latency(LATENCY)
            .build();
        let world = Rc::new(World::default());
        for n in 0..3 {
            let world = Rc::clone(&world);
            sim.host(host(n), move || {
                world.starts.set(world.starts.get() + 1);
                Runtime::scope(world.starts.get(), Rc::clone(&world).run_server(n))
            });
        }
        let mut operator = Self { sim, world };
        assert!(operator.commits(MISSED_WRITES));
        operator
    }

    /// Returns whether `condition` holds within 20 seconds.
    fn sees(&mut self, condition: impl Fn(&World) -> bool) -> bool {
        let deadline = self.sim.elapsed() + 20 * SECOND;
        while !condition(&self.world) && self.sim.elapsed() < deadline {
            self.sim.step().unwrap();
        }
        condition(&self.world)
    }

    fn commits(&mut self, count: usize) -> bool {
        let before = self.world.writes.borrow().len();
        self.sees(|world| world.writes.borrow().len() >= before + count)
    }

    fn kill(&mut self, n: u8) {
        self.sim.crash(host(n));
        self.world.machines[usize::from(n)].cluster.take();
    }

    fn restart(&mut self, n: u8, mode: Mode) {
        self.kill(n);
        assert!(self.commits(MISSED_WRITES), "nothing commits while replica {n} changes to {mode:?}");
        self.world.machines[usize::from(n)].mode.set(mode);
        self.sim.bounce(host(n));
    }

    /// Waits until every replica has a write that is yet to come.
    fn catch_up(&mut self) {
        assert!(self.commits(5));
        let position = self.world.writes.borrow().last().unwrap().position;
        let has_write = |machine: &Machine| machine.disk.machine.lines.borrow().len() > position;
        assert!(self.sees(|world| world.machines.iter().all(has_write)));
    }

    fn roll(&mut self, replicas: &[u8], mode: Mode) {
        for &n in replicas {
            self.restart(n, mode);
            self.catch_up();
            assert!(self.sees(World::is_linked));
            self.catch_up();
        }
    }

    fn uses_old_port(&mut self) -> bool {
        let before = self.world.old_calls.get();
        self.catch_up();
        self.world.old_calls.get() > before
    }

    /// Checks that every replica has every acknowledged write, and that only elections have paused the
    /// writes.
    fn check(mut self) {
        let count = self.world.writes.borrow().len();
        self.catch_up();
        let writes = &self.world.writes.borrow()[..count];
        for machine in &self.world.machines {
            let lines = machine.disk.lines();
            assert!(writes.iter().all(|write| lines[write.position] == write.line));
        }
        for (earlier, later) in writes.iter().zip(&writes[1..]) {
            let pause_max = if earlier.term == later.term { PAUSE_MAX } else { ELECTION_MAX };
            assert!(
                later.at <= earlier.at + pause_max,
                "nothing has committed between {earlier:?} and {later:?}"
            );
        }
    }
}

#[test]
fn a_cluster_moves_to_replink_and_back_and_commits_throughout() {
    let mut operator = Operator::new();
    for mode in [Mode::Both, Mode::Replink, Mode::Both, Mode::Old] {
        operator.roll(&[0, 1, 2], mode);
        assert_eq!(operator.uses_old_port(), mode == Mode::Old, "{mode:?}");
    }
    operator.check();
}

#[test]
fn each_step_can_be_undone_before_it_is_complete() {
    let mut operator = Operator::new();
    operator.roll(&[2, 1], Mode::Both);
    operator.roll(&[2, 1], Mode::Old);
    operator.roll(&[2, 1, 0], Mode::Both);
    operator.roll(&[2, 1], Mode::Replink);
    operator.roll(&[2, 1], Mode::Both);
    operator.check();
}

#[test]
fn a_move_in_one_step_stops_the_writes() {
    let mut operator = Operator::new();
    operator.restart(0, Mode::Replink);
    operator.kill(1);
    assert!(!operator.commits(2));
}
