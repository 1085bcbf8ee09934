//! Runs the server's groups under `replink-sim`, through partitions, crashes and recoveries.

use std::collections::BTreeMap;
use std::time::Duration;

use replink_sim::{Application, Context, Simulation, test_config};
use replink_transport::{Event, ReplicaId};
use vsr::{GROUPS, GroupId, Groups, LANES, Operation, REPLICAS, Replica, Start};

const TICK: Duration = Duration::from_millis(50);
const FAULTS_PER_SEED: usize = 10;

/// One process. It has the same `Groups` as the real one.
struct Server {
    shards: Vec<Groups>,
}

impl Application for Server {
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>) {
        self.shards[cx.shard()].handle_event(&event, cx.handle()).unwrap();
    }

    fn on_tick(&mut self, cx: &mut Context<'_>) {
        let groups = &mut self.shards[cx.shard()];
        groups.tick(cx.handle()).unwrap();
        if cx.random().once_in(3) {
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
    logs: BTreeMap<GroupId, Vec<Operation>>,
}

impl History {
    /// Records new commits. Panics if a replica has committed another operation at a known position.
    fn check(&mut self, sim: &Simulation<Server>) {
        for (id, server) in sim.running() {
            for replica in server.replicas() {
                let group = replica.group();
                let log = self.logs.entry(group).or_default();
                let committed = replica.committed();
                let known = log.len().min(committed.len());
                assert_eq!(
                    committed[..known],
                    log[..known],
                    "replica {id} lost an operation of group {group}"
                );
                log.extend(&committed[known..]);
            }
        }
    }
}

struct Scenario {
    sim: Simulation<Server>,
    history: History,
    /// The replica that crashed last. No other may crash until it has recovered.
    last_crashed: ReplicaId,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut config = test_config(3);
        config.link.lanes = LANES;
        // Long partitions end the links and lose frames. Short ones only delay them.
        config.link.heartbeat_interval = 4 * TICK;
        config.link.heartbeat_timeout = 12 * TICK;
        config.link.reconnect_max = 4 * TICK;
        let mut sim = Simulation::new(seed, config);
        sim.set_tick_interval(TICK);
        let mut scenario = Self { sim, history: History::default(), last_crashed: REPLICAS[0] };
        for id in REPLICAS {
            scenario.start(id, Start::New);
        }
        scenario
    }

    /// Starts a process. Most have two shards, like the real server, but the nodes need not agree on the number.
    fn start(&mut self, id: ReplicaId, start: Start) {
        let count = self.sim.random().pick(&[1, 2, 2, 2, 3]);
        let shards = (0..count).map(|shard| Groups::new(id, shard, count, start)).collect();
        self.sim.set_shards(count);
        self.sim.start(id, Server { shards });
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

    /// Runs for `duration`, and checks the history after every step.
    fn run_for(&mut self, duration: Duration) {
        let _timed_out = self.sim.run_until(duration, |sim| {
            self.history.check(sim);
            false
        });
    }

    /// Runs until every replica has every operation that was committed so far, and a new one.
    fn await_commits(&mut self) {
        let length_of = |group| self.history.logs.get(&group).map_or(0, Vec::len);
        let lengths: Vec<usize> = (0..GROUPS).map(length_of).collect();
        let is_ahead = |replica: &Replica| replica.committed().len() > lengths[usize::from(replica.group())];
        let result = self.sim.run_until(Duration::from_secs(60), |sim| {
            self.history.check(sim);
            sim.running().all(|(_, server)| server.replicas().all(is_ahead))
        });
        result.unwrap();
    }
}

/// Runs one seed, and returns the hash of its trace.
fn run(seed: u64) -> u64 {
    let mut scenario = Scenario::new(seed);
    scenario.await_commits();
    for _ in 0..FAULTS_PER_SEED {
        scenario.inject_fault();
        let ticks = scenario.sim.random().pick(&[1, 3, 12, 20]);
        scenario.run_for(ticks * TICK);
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
    for seed in 0..200 {
        run(seed);
    }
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
    scenario.run_for(Duration::from_secs(60));
}
