//! Runs the server's groups under `replink-sim`, through partitions, crashes and recoveries.

use std::cell::RefCell;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use replink_sim::{Application, Context, Simulation, test_config};
use replink_transport::{Event, ReplicaId};
use vsr::{GROUPS, Groups, LANES, Operation, REPLICAS, Replica, Start};

const TICK: Duration = Duration::from_millis(100);
const SEEDS: usize = 200;
const THREADS: usize = 4;
const FAULTS_PER_SEED: usize = 6;

/// One process. It has the same `Groups` as the real one.
struct Server {
    shards: Vec<Groups>,
    history: Rc<RefCell<History>>,
}

impl Application for Server {
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>) {
        let groups = &mut self.shards[cx.shard()];
        groups.handle_event(&event, cx.handle()).unwrap();
        for replica in groups.replicas() {
            self.history.borrow_mut().check(replica);
        }
    }

    fn on_tick(&mut self, cx: &mut Context<'_>) {
        let groups = &mut self.shards[cx.shard()];
        groups.tick(cx.handle()).unwrap();
        if cx.random().once_in(2) {
            groups.submit(cx.handle(), || cx.random().number()).unwrap();
        }
    }
}

impl Server {
    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.shards.iter().flat_map(Groups::replicas)
    }
}

/// For each group, the longest log that any process has ever committed.
#[derive(Default)]
struct History {
    logs: [Vec<Operation>; GROUPS as usize],
}

impl History {
    /// Records new commits. Panics if `replica` has committed another operation at a known position.
    fn check(&mut self, replica: &Replica) {
        let group = replica.group();
        let log = &mut self.logs[usize::from(group)];
        let committed = replica.committed();
        let known = log.len().min(committed.len());
        assert_eq!(committed[..known], log[..known], "group {group} lost an operation");
        log.extend_from_slice(&committed[known..]);
    }
}

struct Scenario {
    sim: Simulation<Server>,
    history: Rc<RefCell<History>>,
    /// The replica that crashed last. No other may crash until it has recovered.
    last_crashed: ReplicaId,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut config = test_config(3);
        config.link.lanes = LANES;
        // Long partitions end the links and lose frames. Short ones only delay them.
        config.link.heartbeat_interval = 2 * TICK;
        config.link.heartbeat_timeout = 5 * TICK;
        let mut sim = Simulation::new(seed, config);
        sim.set_tick_interval(TICK);
        let mut scenario = Self { sim, history: Rc::default(), last_crashed: REPLICAS[0] };
        for id in REPLICAS {
            scenario.start(id, Start::New);
        }
        scenario
    }

    /// Starts a process. Most have two shards, like the real server, but the nodes need not agree on the
    /// number.
    fn start(&mut self, id: ReplicaId, start: Start) {
        let count = self.sim.random().pick(&[1, 2, 2, 2, 3]);
        let shards = (0..count).map(|shard| Groups::new(id, shard, count, start)).collect();
        self.sim.set_shards(count);
        self.sim.start(id, Server { shards, history: Rc::clone(&self.history) });
    }

    fn inject_fault(&mut self) {
        let victim = self.sim.random().pick(&REPLICAS);
        let other = self.sim.random().pick(&REPLICAS);
        match self.sim.random().below(6) {
            0 | 1 => {
                self.sim.heal();
                self.sim.partition(&[victim], &REPLICAS);
            }
            2 => self.sim.partition_one_way(&[victim], &[other]),
            3 => self.sim.heal(),
            _ => self.crash_or_restart(victim),
        }
    }

    fn crash_or_restart(&mut self, victim: ReplicaId) {
        if !self.sim.is_running(self.last_crashed) {
            self.restart();
        } else if self.sim.application(self.last_crashed).replicas().all(|replica| replica.view().is_some()) {
            self.last_crashed = victim;
            if self.sim.random().once_in(2) {
                self.sim.crash(victim);
            } else {
                self.sim.power_off(victim);
            }
        }
    }

    fn restart(&mut self) {
        let nonce = self.sim.random().number();
        self.start(self.last_crashed, Start::Recover { nonce });
    }

    /// Runs until every replica has every operation that was committed so far, and a new one.
    fn await_commits(&mut self) {
        let lengths = self.history.borrow().logs.each_ref().map(Vec::len);
        let is_ahead = |replica: &Replica| replica.committed().len() > lengths[usize::from(replica.group())];
        let deadline = self.sim.elapsed() + Duration::from_secs(60);
        while !self.sim.running().all(|(_, server)| server.replicas().all(is_ahead)) {
            assert!(self.sim.elapsed() < deadline, "a replica has stopped committing");
            self.sim.run_for(TICK);
        }
    }
}

/// Runs one seed, and returns the hash of its trace.
fn run(seed: u64) -> u64 {
    let mut scenario = Scenario::new(seed);
    scenario.sim.run_for(2 * TICK);
    for _ in 0..FAULTS_PER_SEED {
        scenario.inject_fault();
        let ticks = scenario.sim.random().pick(&[1, 2, 6, 7]);
        scenario.sim.run_for(ticks * TICK);
    }
    scenario.sim.heal();
    if !scenario.sim.is_running(scenario.last_crashed) {
        scenario.restart();
    }
    scenario.await_commits();
    scenario.sim.trace_hash()
}

#[test]
fn no_committed_operation_is_lost() {
    thread::scope(|scope| {
        for first in 0..THREADS {
            scope.spawn(move || {
                for seed in (first..SEEDS).step_by(THREADS) {
                    run(seed as u64);
                }
            });
        }
    });
}

#[test]
fn a_seed_replays_exactly() {
    assert_eq!(run(7), run(7));
}

/// Shows that the check can fail: two replicas that skip recovery form a quorum with an empty log.
#[test]
#[should_panic(expected = "lost an operation")]
fn replicas_that_restart_as_new_lose_operations() {
    let mut scenario = Scenario::new(0);
    scenario.await_commits();
    scenario.sim.partition(&[REPLICAS[2]], &REPLICAS);
    for id in [REPLICAS[0], REPLICAS[1]] {
        scenario.sim.crash(id);
        scenario.start(id, Start::New);
    }
    scenario.sim.run_for(Duration::from_secs(60));
}
