//! [`Script`]: starts the load, lets the subject act, and measures how long its drain takes.

use std::time::Duration;

use replink_frame::ReplicaId;
use replink_sim::Random;
use replink_sim::internals::network::{HostId, Identity, MILLISECOND, Network, ProcessId, SECOND};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::{ShardThread, Site, no_names};

use super::application::{Application, Purpose, Surroundings};
use super::endpoint::Endpoint;
use super::ledger::Ledger;
use super::plan::{Action, Plan};
use crate::defects::Defect;
use crate::faults::record;
use crate::hand_off::{Export, faithfully};
use crate::hosts::REPLICAS;
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// The links are up by this time.
const LOAD_START: u64 = 500 * MILLISECOND;

/// The time between two checks of a condition that the run waits for.
const CHECK_INTERVAL: u64 = 5 * MILLISECOND;

/// The applications on the shards of one node.
type Process<E> = Vec<Application<E>>;

#[derive(Debug)]
pub(crate) struct Script<E: Endpoint> {
    network: Network,
    random: Random,
    plan: Plan,
    ledger: Ledger,
    /// Indexed by process ID. The first processes have the numbers of their hosts.
    processes: Vec<Process<E>>,
    /// A task is a process and one of its shards.
    scheduler: Scheduler<(usize, usize)>,
}

impl<E: Endpoint> Script<E> {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x10ad);
        let plan = Plan::new(&mut random, defect);
        let mut state = network.lock();
        state.set_capacity(400_000);
        let delay = random.pick(&[MILLISECOND / 20, MILLISECOND]);
        state.conditions.delay = (delay, 2 * delay);
        state.conditions.lateness = (0, 0);
        state.note(format_args!("{plan:?}"));
        drop(state);
        Self {
            network: network.clone(),
            random,
            plan,
            ledger: Ledger::default(),
            processes: Vec::new(),
            scheduler: Scheduler::new(network),
        }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        (0..REPLICAS).for_each(|host| self.start(HostId(host)));
        self.wait(LOAD_START + 30 * MILLISECOND)?;
        if let Some(frozen) = self.plan.frozen {
            record(&self.network, "a third replica is frozen");
            self.processes[usize::from(frozen.0)][0].endpoint.thread().busy_until = u64::MAX;
            self.ledger.excuse(frozen);
        }
        if self.plan.flooder.is_some() {
            record(&self.network, "a bulk queue is always full");
        }
        let offset = self.random.below(100_000) as u64 * 1_000;
        self.wait(offset)?;
        match self.plan.action {
            Action::HandOff => self.hand_off()?,
            Action::Shutdown => self.shut_down()?,
            Action::Snapshot { blocks } => self.fetch_snapshot(blocks)?,
        }
        self.wait(50 * MILLISECOND)?;
        self.processes.iter_mut().flatten().for_each(Application::stop_sending);
        let deadline = self.now() + 5 * SECOND;
        while self.ledger.check_delivered().is_err() && self.now() < deadline {
            self.wait(CHECK_INTERVAL)?;
        }
        self.ledger.check_delivered()
    }

    // ---- The subject's actions ----

    fn hand_off(&mut self) -> Result<(), Broken> {
        record(&self.network, "hand-off begins");
        let deadline = self.begin_drain()?;
        let grace = Duration::from_nanos(self.plan.grace());
        self.wait_for_drain(deadline, |subject| subject.endpoint.prepare_hand_off(grace))?;

        let network = self.network.clone();
        let host = self.plan.subject;
        let handle = self.subject()[0].endpoint.thread().shard.handle();
        let export =
            Export::begin_with_grace(&network, host, ProcessId(host.0.into()), &handle, grace).unwrap();
        self.wait_for_drain(deadline, |_| export.is_complete())?;

        let site = self.next_site(&network, host);
        let options = any_options(&network, handle.replica());
        let successor = export.give(site, self.plan.config(), options, &mut self.random, faithfully);
        self.subject().iter_mut().for_each(Application::stop_sending);
        self.add(site, successor.start(no_names()), true);
        Ok(())
    }

    fn shut_down(&mut self) -> Result<(), Broken> {
        record(&self.network, "shut down");
        let deadline = self.begin_drain()?;
        self.ledger.excuse(self.plan.subject);
        let grace = Duration::from_nanos(self.plan.grace());
        self.subject()[0].endpoint.shut_down(grace);
        // The node may wait much longer for the goodbye of a frozen replica, so this looks at the link to the
        // partner.
        let partner = ReplicaId(self.plan.partner.0);
        self.wait_for_drain(deadline, |subject| {
            subject.endpoint.thread().shard.handle().link(partner, 0).is_none()
        })
    }

    fn fetch_snapshot(&mut self, blocks: usize) -> Result<(), Broken> {
        record(&self.network, "a snapshot is fetched");
        let mut around = Surroundings { now: self.now(), plan: &self.plan, ledger: &mut self.ledger };
        let partner = &mut self.processes[usize::from(self.plan.partner.0)][0];
        for _ in 0..blocks {
            assert!(partner.send(self.plan.subject, Purpose::Block, &mut around), "the subject is up");
        }
        self.wait(700 * MILLISECOND)
    }

    /// Injects the defects of a drain. Returns the time by which the drain must end.
    fn begin_drain(&mut self) -> Result<u64, Broken> {
        let now = self.now();
        let deadline = now + self.plan.drain_time_max();
        self.subject().iter_mut().for_each(|application| application.is_leaving = true);
        if self.plan.has(Defect::DrainAwaitsIdle) {
            self.wait_for_drain(deadline, |subject| !subject.is_writing())?;
        }
        if self.plan.has(Defect::FrozenPeerStopsReading) && self.plan.frozen.is_some() {
            self.subject()[0].endpoint.thread().busy_until = now + self.plan.grace();
        }
        Ok(deadline)
    }

    /// Waits until `is_done` holds for the subject's first shard.
    fn wait_for_drain(
        &mut self,
        deadline: u64,
        mut is_done: impl FnMut(&mut Application<E>) -> bool,
    ) -> Result<(), Broken> {
        loop {
            let now = self.now();
            let subject = &mut self.subject()[0];
            if is_done(subject) {
                return Ok(());
            }
            if now > deadline {
                let millis = self.plan.drain_time_max() / MILLISECOND;
                return Err(broken!(DrainTime, "the drain has not ended after {millis} ms: {:?}", self.plan));
            }
            self.wait(CHECK_INTERVAL)?;
        }
    }

    // ---- Processes ----

    fn subject(&mut self) -> &mut Process<E> {
        &mut self.processes[usize::from(self.plan.subject.0)]
    }

    fn next_site<'a>(&self, network: &'a Network, host: HostId) -> Site<'a> {
        let process = ProcessId(u32::try_from(self.processes.len()).unwrap());
        Site { network, host, process, shards: self.plan.lanes.min(E::SHARDS_MAX).into() }
    }

    fn start(&mut self, host: HostId) {
        let network = self.network.clone();
        let site = self.next_site(&network, host);
        let identity = Identity::new(ReplicaId(host.0), site.process);
        let options = any_options(&network, identity.replica);
        self.add(site, site.start(identity, self.plan.config(), options, no_names()).unwrap(), false);
    }

    fn add(&mut self, site: Site<'_>, threads: Vec<ShardThread>, is_successor: bool) {
        let start = self.now().max(LOAD_START);
        let application =
            |thread| Application::new(E::new(site, thread, is_successor), site.host, start, &self.plan);
        self.processes.push(threads.into_iter().map(application).collect());
    }

    // ---- Time ----

    fn now(&self) -> u64 {
        self.network.lock().now()
    }

    fn wait(&mut self, time: u64) -> Result<(), Broken> {
        let deadline = self.now() + time;
        while let Some((process, shard)) = self.next_task(deadline) {
            let mut around = Surroundings { now: self.now(), plan: &self.plan, ledger: &mut self.ledger };
            self.processes[process][shard].run(&mut around)?;
        }
        self.ledger.check_delays(deadline)
    }

    fn next_task(&mut self, deadline: u64) -> Option<(usize, usize)> {
        self.scheduler.next(deadline, |agenda| {
            for (process, applications) in self.processes.iter_mut().enumerate() {
                for (shard, application) in applications.iter_mut().enumerate() {
                    agenda.add((process, shard), application.due());
                }
            }
        })
    }
}
