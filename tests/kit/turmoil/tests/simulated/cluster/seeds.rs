//! Three real `Cluster`s, with many tasks that send in every way, under random cuts, disconnects and
//! renewals.
//!
//! `REPLINK_SEEDS` sets the number of seeds, and `REPLINK_SEED` selects a single one. A seed always gives the
//! same run.
//!
//! Three replicas each run six tasks, which make about 500 calls in all: `send`, `try_send`, `broadcast`,
//! requests, `majority`, `Replies::next`, streams and pushes, and the urgent and bulk forms of messages and
//! requests. A task may have used up its cooperative budget when it calls. It polls its futures in random
//! order, leaves some unpolled for up to 600 ms, and drops others. Receivers stall, answer late and abandon
//! requests. The seed also chooses one or two lanes, renewals, and cuts. The default of 8 seeds covers each
//! combination of those three. In a run with cuts, and in half of the others, receivers also refuse messages
//! and call `disconnect`. A failure names the seed and one of the rules in
//! `tests/simulation/src/rules.rs`:
//!
//! - **Rule 21:** Items arrive at most once and unchanged. Messages and requests arrive in the order of their
//!   first polls, even if the next poll is late.
//! - **Rules 22, 23:** The sender of a lost message gets `PeerDown`, and the receiver gets one at the gap. A
//!   run without faults has none.
//! - **Rules 24, 25:** A request gets its own reply, every error has a cause in the run, and an incomplete
//!   stream ends with an error. No item arrives after an error whose `may_have_arrived` is false.
//! - **Rule 27:** Every call and every request handler ends.
//! - **Rules 26, 29:** At rest, all queues are empty. A shutdown then ends, with nothing undelivered.
//! - **Rule 54:** After `disconnect`, no ordered or urgent item of that peer comes before a `PeerUp`.
//!
//! These runs have one thread, and no crashes, hand-offs or roster changes.

use std::cell::{Cell, RefCell};
use std::panic::catch_unwind;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use replink_tokio::transport::NodeOptions;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, ClusterOptions, Config, ReplicaId};
use tokio::task::spawn_local;
use tokio::time::sleep;
use turmoil::Sim;

use super::hosts::{SECOND, config, host};
use super::ledger::{Ledger, SharedLedger};
use super::receiver::{STALL_MAX, receive};
use super::sender::Sender;

const SEEDS: u64 = 8;

const REPLICAS: u8 = 3;

/// The number of sending tasks of each replica.
const SENDERS: usize = 6;

const TICK: Duration = Duration::from_millis(10);

const CUTS: usize = 3;

/// The most calls of `disconnect` that one replica makes.
const REFUSALS_MAX: usize = 3;

/// Turmoil does not retransmit, so a cut ends its links only by this timeout.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);

/// The simulated time after which a run is stuck. Requests without a short time limit have a longer one.
const RUN_MAX: Duration = Duration::from_secs(60);

/// A count of the replicas that have reached a stage of the run.
#[derive(Default)]
struct Stage(Cell<u8>);

/// The state that the hosts share with the test.
#[derive(Default)]
struct World {
    ledger: SharedLedger,
    has_refusals: bool,
    linked: Stage,
    has_sent: Stage,
    /// Set once the cuts are over, and every call and handler has ended.
    is_quiet: Cell<bool>,
    at_rest: Stage,
    /// Set once the ledger has been checked, which must happen before the shutdown causes `PeerDown`s.
    is_checked: Cell<bool>,
    stopped: Stage,
}

struct Run {
    sim: Sim<'static>,
    world: Rc<World>,
    has_cuts: bool,
    random: Xoshiro256PlusPlus,
}

impl Stage {
    fn enter(&self) {
        self.0.set(self.0.get() + 1);
    }

    fn is_complete(&self) -> bool {
        self.0.get() == REPLICAS
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(TICK).await;
    }
}

fn has_all_links(cluster: &Cluster) -> bool {
    cluster.stats().peers.iter().all(|lane| lane.up) && cluster.peers().iter().all(|peer| peer.is_up)
}

fn has_empty_queues(cluster: &Cluster) -> bool {
    cluster.stats().links.iter().all(|link| link.sent.queued_frames == 0 && !link.waits_for_credit)
}

async fn run_replica(replica: ReplicaId, config: Config, seed: u64, world: Rc<World>) -> turmoil::Result {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed ^ ((u64::from(replica.0) + 1) << 32));
    let window = random.random_range(32 * 1024..512 * 1024);
    let mut node = NodeOptions::new(replica);
    if replica == ReplicaId(1) {
        node = node.poll_bytes(0); // The rules hold with and without a limit.
    }
    let options = ClusterOptions::from(node).request_timeout(2 * RUN_MAX).receive_window(window);
    let (cluster, incoming) = start_cluster(config, options, seed).await?;
    let mut fork = || Xoshiro256PlusPlus::from_rng(&mut random);
    let refusals = if world.has_refusals { REFUSALS_MAX } else { 0 };
    let receiver =
        spawn_local(receive(cluster.clone(), incoming, refusals, Rc::clone(&world.ledger), fork()));
    until(|| has_all_links(&cluster)).await;
    world.linked.enter();
    until(|| world.linked.is_complete()).await;

    let sender = |_| Sender { cluster: cluster.clone(), ledger: Rc::clone(&world.ledger), random: fork() };
    for sent in join_all((0..SENDERS).map(sender).map(Sender::run).map(spawn_local)).await {
        sent?;
    }
    world.has_sent.enter();

    until(|| world.is_quiet.get() && has_all_links(&cluster) && has_empty_queues(&cluster)).await;
    world.at_rest.enter();
    until(|| world.is_checked.get()).await;

    // A drain waits for every request and item that the cluster still holds, so a leak keeps it from ending.
    cluster.shutdown(2 * RUN_MAX).await;
    let undelivered = cluster.undelivered();
    if !undelivered.is_empty() {
        return Err(format!("rule 26: the shutdown of replica {replica} has left {undelivered:?}").into());
    }
    receiver.await?;
    world.stopped.enter();
    Ok(())
}

impl Run {
    fn new(seed: u64) -> Self {
        // The low bits choose the shape, so that any eight consecutive seeds cover every combination.
        let has_cuts = seed & 1 != 0;
        let has_two_lanes = seed & 2 != 0;
        let has_renewals = seed & 4 != 0;
        let has_refusals = has_cuts || seed & 8 != 0;
        let mut config = config(REPLICAS)
            .lanes(if has_two_lanes { 2 } else { 1 })
            .heartbeat_interval(HEARTBEAT_TIMEOUT / 4)
            .heartbeat_timeout(HEARTBEAT_TIMEOUT)
            .handshake_timeout(HEARTBEAT_TIMEOUT)
            .reconnect_max(SECOND / 5);
        if has_renewals {
            config = config.link_max_age(SECOND);
        }
        let config = config.build().unwrap();

        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(2 * TICK)
            .simulation_duration(2 * RUN_MAX)
            .build();
        let ledger = Rc::new(RefCell::new(Ledger::new(has_cuts || has_refusals)));
        let world = Rc::new(World { ledger, has_refusals, ..World::default() });
        for n in 0..REPLICAS {
            let config = config.clone();
            let world = Rc::clone(&world);
            sim.host(host(n), move || run_replica(ReplicaId(n), config.clone(), seed, Rc::clone(&world)));
        }
        Self { sim, world, has_cuts, random: Xoshiro256PlusPlus::seed_from_u64(seed) }
    }

    /// Steps the simulation until `condition` holds. `fault` describes a run in which it never does.
    fn run_until(&mut self, fault: &str, condition: impl Fn(&World) -> bool) -> turmoil::Result {
        while !condition(&self.world) {
            if self.sim.elapsed() > RUN_MAX {
                let open = self.world.ledger.borrow().oldest_open();
                return Err(format!("{fault}; the oldest open call is {open:?}").into());
            }
            self.sim.step()?;
        }
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> turmoil::Result {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.sim.step()?;
        }
        Ok(())
    }

    /// Runs until the ledger has recorded no event for longer than any stall, delay or heartbeat timeout.
    fn run_until_silent(&mut self) -> turmoil::Result {
        loop {
            let before = self.world.ledger.borrow().trace_hash();
            self.run_for(STALL_MAX + HEARTBEAT_TIMEOUT)?;
            if self.world.ledger.borrow().trace_hash() == before {
                return Ok(());
            }
        }
    }

    fn cut_a_link(&mut self) -> turmoil::Result {
        let wait = self.random.random_range(Duration::ZERO..SECOND);
        self.run_for(wait)?;
        let one = self.random.random_range(0..REPLICAS);
        let other = (one + 1) % REPLICAS;
        self.sim.partition(host(one), host(other));
        let outage = self.random.random_range(TICK..SECOND / 2);
        self.run_for(outage)?;
        self.sim.repair(host(one), host(other));
        Ok(())
    }

    fn run(&mut self) -> turmoil::Result {
        self.run_until("the links did not come up", |world| world.linked.is_complete())?;
        if self.has_cuts {
            (0..CUTS).try_for_each(|_| self.cut_a_link())?;
        }
        self.run_until("rule 27: a call did not end", |world| world.has_sent.is_complete())?;
        self.run_until_silent()?;
        self.run_until("rule 27: a handler did not end", |world| {
            world.ledger.borrow().oldest_open().is_none()
        })?;
        self.world.is_quiet.set(true);
        self.run_until("rule 29: a link stayed down or kept items", |world| world.at_rest.is_complete())?;
        self.world.ledger.borrow_mut().check_deliveries();
        self.world.is_checked.set(true);
        self.run_until("rule 26: a shutdown did not end", |world| world.stopped.is_complete())
    }
}

/// Runs one seed. Returns the first violation of each rule, and the error that has ended the run.
fn faults_of(seed: u64) -> Vec<String> {
    let mut run = Run::new(seed);
    let result = run.run();
    let mut faults = run.world.ledger.borrow().violations();
    faults.extend(result.err().map(|error| error.to_string()));
    faults
}

#[test]
fn clusters_keep_the_rules_of_the_message_layer() {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seeds =
        variable("REPLINK_SEED").map_or(0..variable("REPLINK_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1);
    let mut failures = Vec::new();
    for seed in seeds {
        let faults = catch_unwind(|| faults_of(seed)).unwrap_or_else(|_| vec!["panicked".into()]);
        failures.extend(faults.iter().map(|fault| format!("REPLINK_SEED={seed}: {fault}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn seed_repeats_its_run() {
    // This seed has cuts, two lanes and renewals.
    let [first, second] = [7, 7].map(|seed| {
        let mut run = Run::new(seed);
        let _ = run.run(); // The other test reports faults.
        run.world.ledger.borrow().trace_hash()
    });
    assert_eq!(first, second);
}
