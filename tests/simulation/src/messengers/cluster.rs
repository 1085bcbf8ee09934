//! [`Cluster`]: the processes of all replicas, from their start to their end.

use std::time::Duration;

use replink_frame::ReplicaId;
use replink_sim::internals::network::{HostId, Identity, MILLISECOND, Network, ProcessId};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::{ShardThread, Site, no_names};
use replink_sim::{Handle, Random};
use replink_transport::config::Config;

use super::ledger::{Endpoint, Ledger};
use super::worker::{Surroundings, Worker};
use crate::defects::Defect;
use crate::faults::record;
use crate::hand_off::{EXPORT_MAX, Export, TRANSFER_MAX, faithfully};
use crate::hosts::REPLICAS;
use crate::messages::plan::builder;
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// The most shards of a process, and the most lanes.
const SHARDS_MAX: usize = 3;

/// A step of the run. A process is given by its index in [`Cluster::processes`].
#[derive(Clone, Copy, Debug)]
enum Task {
    Poll { process: usize, shard: usize },
    Transfer { process: usize },
    Restart(HostId),
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) network: Network,
    pub(super) random: Random,
    pub(super) ledger: Ledger,
    /// Whether a replica without a process gets a new one.
    pub(super) restarts: bool,
    config: Config,
    /// One for each running replica, and those that have been replaced but have not exited.
    processes: Vec<Process>,
    /// The earliest time at which each replica may restart.
    restart_at: [u64; REPLICAS as usize],
    last_process: u32,
    scheduler: Scheduler<Task>,
}

#[derive(Debug)]
struct Process {
    id: ProcessId,
    host: HostId,
    handle: Handle,
    workers: Vec<Worker>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Running,
    /// The successor takes the links at `transfer_at`.
    HandingOff {
        export: Export,
        transfer_at: u64,
    },
    /// It is shutting down, or has been replaced.
    Stopping,
}

impl Cluster {
    /// Creates a cluster whose replicas are about to start.
    pub(super) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x5a4d);
        let lanes = u16::try_from(random.between(1, SHARDS_MAX)).unwrap();
        let mut state = network.lock();
        // A hand-off lets the messengers drain for a second, which is too short for a narrow connection.
        state.set_capacity(random.pick(&[64_000, 200_000]));
        state.note(format_args!("{lanes} lanes"));
        drop(state);
        Self {
            network: network.clone(),
            random,
            ledger: Ledger::new(network, lanes, defect),
            restarts: true,
            config: builder((0..REPLICAS).map(HostId), 0).lanes(lanes).build().unwrap(),
            processes: Vec::new(),
            restart_at: [0; REPLICAS as usize],
            last_process: 0,
            scheduler: Scheduler::new(network),
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.network.lock().now()
    }

    // ---- Running ----

    /// Runs everything that is due up to `deadline`.
    pub(super) fn run_until(&mut self, deadline: u64) -> Result<(), Broken> {
        while let Some(task) = self.next_task(deadline) {
            match task {
                Task::Poll { process, shard } => self.poll(process, shard)?,
                Task::Transfer { process } => self.transfer(process),
                Task::Restart(host) => self.restart(host),
            }
        }
        Ok(())
    }

    fn next_task(&mut self, deadline: u64) -> Option<Task> {
        self.scheduler.next(deadline, |agenda| {
            for (process, Process { workers, stage, .. }) in self.processes.iter().enumerate() {
                for (shard, worker) in workers.iter().enumerate() {
                    agenda.add(Task::Poll { process, shard }, worker.poll_at());
                }
                if let Stage::HandingOff { transfer_at, .. } = stage {
                    agenda.add(Task::Transfer { process }, *transfer_at);
                }
            }
            for (host, at) in (0..).map(HostId).zip(self.restart_at) {
                // Like a supervisor, wait for the previous process to exit.
                if self.restarts && self.processes.iter().all(|process| process.host != host) {
                    agenda.add(Task::Restart(host), at);
                }
            }
        })
    }

    fn poll(&mut self, index: usize, shard: usize) -> Result<(), Broken> {
        let (worker, mut around) = self.worker(index, shard);
        worker.poll(&mut around)?;
        let now = around.now;
        if let Stage::HandingOff { export, transfer_at } = &mut self.processes[index].stage
            && export.is_complete()
        {
            *transfer_at = (*transfer_at).min(now + self.random.below(TRANSFER_MAX) as u64 * MILLISECOND);
        }
        self.remove_if_stopped(index);
        Ok(())
    }

    fn worker(&mut self, index: usize, shard: usize) -> (&mut Worker, Surroundings<'_>) {
        let around = Surroundings { now: self.now(), ledger: &mut self.ledger, random: &mut self.random };
        (&mut self.processes[index].workers[shard], around)
    }

    // ---- Starting and ending processes ----

    fn restart(&mut self, host: HostId) {
        let network = self.network.clone();
        let shards = self.random.between(1, SHARDS_MAX);
        let site = Site { network: &network, host, process: self.new_process(), shards };
        let identity = Identity::new(ReplicaId(host.0), site.process);
        let options = any_options(&network, identity.replica);
        self.add(site, site.start(identity, self.config.clone(), options, no_names()).unwrap());
    }

    fn transfer(&mut self, index: usize) {
        let network = self.network.clone();
        let id = self.new_process();
        let old = &mut self.processes[index];
        let Stage::HandingOff { export, .. } = std::mem::replace(&mut old.stage, Stage::Stopping) else {
            unreachable!("only a hand-off has a transfer")
        };
        let site = Site { network: &network, host: old.host, process: id, shards: old.workers.len() };
        let options = any_options(&network, old.handle.replica());
        let successor = export.give(site, self.config.clone(), options, &mut self.random, faithfully);
        // A simulated export does not wake the shards when it ends.
        old.workers.iter_mut().for_each(|worker| worker.thread.waits_until = 0);
        if !successor.taken.is_empty() && site.shards > 1 {
            self.ledger.count("several shards hand off");
        }
        self.add(site, successor.start(no_names()));
        self.remove_if_stopped(index);
    }

    fn new_process(&mut self) -> ProcessId {
        self.last_process += 1;
        ProcessId(self.last_process)
    }

    fn add(&mut self, Site { host, process, shards, .. }: Site<'_>, threads: Vec<ShardThread>) {
        self.network
            .lock()
            .note(format_args!("{host:?} starts as process {} with {shards} shards", process.0));
        self.ledger.count(match shards.cmp(&self.config.link.lanes.into()) {
            std::cmp::Ordering::Less => "fewer shards than lanes",
            std::cmp::Ordering::Equal => "as many shards as lanes",
            std::cmp::Ordering::Greater => "more shards than lanes",
        });
        let handle = threads[0].shard.handle();
        let worker = |(shard, thread)| Worker::new(thread, Endpoint { host, process, shard, shards });
        let workers = threads.into_iter().enumerate().map(worker).collect();
        self.processes.push(Process { id: process, host, handle, workers, stage: Stage::Running });
    }

    fn remove_if_stopped(&mut self, index: usize) {
        let Process { workers, stage, .. } = &self.processes[index];
        if matches!(stage, Stage::Stopping) && workers.iter().all(|worker| worker.thread.shard.is_stopped()) {
            self.remove(index);
        }
    }

    fn remove(&mut self, index: usize) {
        let process = self.processes.remove(index);
        self.network.lock().note(format_args!("process {} exits", process.id.0));
        self.ledger.ended.insert(process.id);
        self.restart_at[usize::from(process.host.0)] =
            self.now() + self.random.below(400) as u64 * MILLISECOND;
    }

    // ---- Actions of the script. Each does nothing if `host` has no process that it applies to. ----

    /// Returns the index of the newest process at `host`, and one of its shards.
    fn draw_worker(&mut self, host: HostId) -> Option<(usize, usize)> {
        let index = self.processes.iter().rposition(|process| process.host == host)?;
        Some((index, self.random.below(self.processes[index].workers.len())))
    }

    /// Returns the process at `host`, if it is running and its predecessor has exited.
    fn steady(&mut self, host: HostId) -> Option<&mut Process> {
        let oldest = self.processes.iter_mut().find(|process| process.host == host)?;
        matches!(oldest.stage, Stage::Running).then_some(oldest)
    }

    pub(super) fn send_burst(&mut self, host: HostId) -> Result<(), Broken> {
        let Some((index, shard)) = self.draw_worker(host) else { return Ok(()) };
        let (worker, mut around) = self.worker(index, shard);
        worker.send_burst(&mut around)
    }

    /// Keeps one shard from being polled.
    pub(super) fn keep_busy(&mut self, host: HostId, until: u64) {
        let Some((index, shard)) = self.draw_worker(host) else { return };
        record(&self.network, "embedder is busy");
        let thread = &mut self.processes[index].workers[shard].thread;
        thread.busy_until = thread.busy_until.max(until);
    }

    pub(super) fn move_link(&mut self, host: HostId) {
        let Some((index, shard)) = self.draw_worker(host) else { return };
        let handle = &self.processes[index].handle;
        let links: Vec<_> = handle.stats().links.iter().map(|link| link.link).collect();
        if !links.is_empty() {
            record(&self.network, "link is asked to move");
            self.ledger.has_moves = true;
            handle.move_link(self.random.pick(&links), shard);
        }
    }

    pub(super) fn begin_hand_off(&mut self, host: HostId) {
        let network = self.network.clone();
        let transfer_at = self.now() + EXPORT_MAX;
        let Some(process) = self.steady(host) else { return };
        record(&network, "hand-off begins");
        let export = Export::begin(&network, host, process.id, &process.handle).unwrap();
        process.stage = Stage::HandingOff { export, transfer_at };
        process.workers.iter_mut().for_each(|worker| worker.is_leaving = true);
    }

    /// Shuts the node down through the messenger of one shard.
    pub(super) fn shut_down(&mut self, host: HostId, grace: Duration) {
        let Some((_, shard)) = self.draw_worker(host) else { return };
        let Some(process) = self.steady(host) else { return };
        process.workers[shard].messenger.shutdown(grace);
        process.stage = Stage::Stopping;
        record(&self.network, "shut down");
    }

    /// Kills every process at `host`. If `silently`, the whole machine stops responding.
    pub(super) fn crash(&mut self, host: HostId, silently: bool) {
        while let Some(index) = self.processes.iter().position(|process| process.host == host) {
            record(&self.network, if silently { "machine vanishes" } else { "process dies" });
            let mut state = self.network.lock();
            state.down_hosts.extend(silently.then_some(host));
            state.kill(self.processes[index].id, silently);
            drop(state);
            self.remove(index);
        }
    }

    // ---- Checks ----

    /// Checks that no process is stopping, and that every request has ended.
    pub(super) fn check_idle(&self) -> Result<(), Broken> {
        for process in &self.processes {
            if !matches!(process.stage, Stage::Running) {
                return Err(broken!(Termination, "{:?} has not stopped", process.id));
            }
            process.workers.iter().try_for_each(Worker::check_idle)?;
        }
        Ok(())
    }

    /// Checks that all replicas run, and that each peer is up on the shards that have a lane by default.
    pub(super) fn check_connected(&self) -> Result<(), Broken> {
        if self.processes.len() != usize::from(REPLICAS) {
            return Err(broken!(Termination, "{} processes are running", self.processes.len()));
        }
        let lanes = self.config.link.lanes;
        for Process { host, workers, handle, .. } in &self.processes {
            for peer in (0..REPLICAS).filter(|&peer| peer != host.0).map(ReplicaId) {
                let up: Vec<_> =
                    (0..workers.len()).filter(|&shard| workers[shard].peers.contains(&peer)).collect();
                let is_as_documented = match lanes {
                    1 => up.len() == 1,
                    _ => up.iter().copied().eq(0..workers.len().min(lanes.into())),
                };
                if !is_as_documented || (0..lanes).any(|lane| handle.link(peer, lane).is_none()) {
                    return Err(broken!(Connected, "at {host:?}, {peer} is up on the shards {up:?}"));
                }
            }
        }
        Ok(())
    }
}
