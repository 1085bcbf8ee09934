//! [`Cluster`]: the processes of all replicas, from their start to their end.

use replink_frame::ReplicaId;
use replink_requests::internals::Phase;
use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, Network, ProcessId, SECOND};
use replink_sim::internals::scheduler::Scheduler;
use replink_transport::mesh::RETIRE_SPREAD;

use super::application::Application;
use super::ledger::{Ledger, PerReplica};
use super::plan::{Plan, Settings};
use super::process::Process;
use super::shell::Shell;
use super::surroundings::Surroundings;
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// The time in which a replica renews the links whose key it has dropped, with a margin for the handshakes.
const RENEWAL_MAX: u64 = 2 * RETIRE_SPREAD.as_secs() * SECOND;

/// A step of the run.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// Polls the process at this index in [`Cluster::processes`].
    Poll(usize),
    Restart(HostId),
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) network: Network,
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) ledger: Ledger,
    pub(super) settings: PerReplica<Settings>,
    /// At most one for each host, and those that have been replaced but have not exited.
    pub(super) processes: Vec<Process>,
    /// Whether a replica without a process gets a new one.
    pub(super) restarts: bool,
    /// Whether a fault may have delayed a session's first status for a second.
    pub(super) is_status_late: bool,
    /// The longest payload that an application may make.
    pub(super) len_max: usize,
    restart_at: PerReplica<Option<u64>>,
    last_process: u32,
    scheduler: Scheduler<Task>,
}

impl Cluster {
    /// Creates a cluster whose replicas are about to start.
    pub(super) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x1a7e);
        let capacity = network.lock().capacity();
        let plan = Plan::new(&mut random, capacity, defect);
        let settings = std::array::from_fn(|_| plan.settings(&mut random));
        network.lock().note(format_args!("capacity {capacity}, {plan:?} {settings:?}"));
        Self {
            network: network.clone(),
            len_max: plan.len_max,
            plan,
            random,
            ledger: Ledger::new(network, defect),
            settings,
            processes: Vec::new(),
            restarts: true,
            is_status_late: false,
            restart_at: [Some(0); REPLICAS as usize],
            last_process: 0,
            scheduler: Scheduler::new(network),
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.network.lock().now()
    }

    /// Returns the process that represents the replica at `host`, and what it needs in order to act.
    pub(super) fn process(&mut self, host: HostId) -> Option<(&mut Process, Surroundings<'_>)> {
        let index = self.position(host)?;
        Some(self.process_at(index))
    }

    fn position(&self, host: HostId) -> Option<usize> {
        self.processes.iter().position(|process| process.shell.host == host && !process.is_replaced)
    }

    pub(super) fn process_at(&mut self, index: usize) -> (&mut Process, Surroundings<'_>) {
        let now = self.now();
        let Self { processes, ledger, random, len_max, .. } = self;
        (&mut processes[index], Surroundings { ledger, random, now, len_max: *len_max })
    }

    // ---- Running ----

    /// Runs everything that is due up to `deadline`.
    pub(super) fn run_until(&mut self, deadline: u64) -> Result<(), Broken> {
        while let Some(task) = self.next_task(deadline) {
            match task {
                Task::Poll(index) => self.poll(index)?,
                Task::Restart(host) => self.restart(host),
            }
        }
        Ok(())
    }

    fn next_task(&mut self, deadline: u64) -> Option<Task> {
        self.scheduler.next(deadline, |agenda| {
            for (index, process) in self.processes.iter().enumerate() {
                agenda.add(Task::Poll(index), process.due(agenda.now()));
            }
            for (host, at) in (0..).map(HostId).zip(self.restart_at) {
                agenda.add(Task::Restart(host), at.filter(|_| self.restarts).unwrap_or(u64::MAX));
            }
        })
    }

    fn poll(&mut self, index: usize) -> Result<(), Broken> {
        let (process, mut around) = self.process_at(index);
        process.poll(&mut around)?;
        let now = around.now;
        if self.random.once_in(8) {
            self.processes[index].check(&self.plan, &self.ledger, self.is_status_late)?;
        }
        let process = &self.processes[index];
        match &process.hand_off {
            Some(hand_off) if hand_off.is_ready(now) => self.transfer(index),
            Some(_) => return Ok(()),
            None => {}
        }
        let (process, mut around) = self.process_at(index);
        if process.shell.layer.phase() == Phase::Stopped {
            process.exit(&mut around)?;
            self.remove(index);
        }
        Ok(())
    }

    // ---- Starting and ending processes ----

    fn restart(&mut self, host: HostId) {
        let index = usize::from(host.0);
        // Like a supervisor, wait for the previous process to exit, or there would be two.
        if self.processes.iter().any(|process| process.shell.host == host) {
            self.restart_at[index] = Some(self.now() + 20 * MILLISECOND);
            return;
        }
        self.restart_at[index] = None;
        (0..REPLICAS).for_each(|peer| self.ledger.add_break(host, HostId(peer)));
        let config = self.plan.config(&self.settings[index]);
        let id = self.new_process();
        let node_options = any_options(&self.network, ReplicaId(host.0));
        self.add(Shell::start(&self.network, id, node_options, config, self.plan.layer_options(false)));
    }

    fn transfer(&mut self, index: usize) {
        let host = self.processes[index].shell.host;
        let config = self.plan.config(&self.settings[usize::from(host.0)]);
        let next = (self.new_process(), config, self.plan.layer_options(true));
        let (process, mut around) = self.process_at(index);
        process.is_replaced = true;
        match process
            .hand_off
            .take()
            .and_then(|hand_off| hand_off.transfer(&process.shell, next, &mut around))
        {
            Some(successor) => self.add(successor),
            None => self.schedule_restart(host),
        }
    }

    fn new_process(&mut self) -> ProcessId {
        self.last_process += 1;
        ProcessId(self.last_process)
    }

    fn add(&mut self, mut shell: Shell) {
        self.ledger.note(format_args!("{:?} starts as process {}", shell.host, shell.id.0));
        self.ledger.life(shell.id).meter.set_rate(self.settings[usize::from(shell.host.0)].bulk_rate);
        shell.defect = self.ledger.defect;
        self.processes.push(Process::new(shell));
    }

    fn remove(&mut self, index: usize) {
        let process = self.processes.remove(index);
        if process.has_closed_inbox {
            self.ledger.discard_at(process.shell.host);
        }
        if !process.is_replaced {
            self.schedule_restart(process.shell.host);
        }
    }

    fn schedule_restart(&mut self, host: HostId) {
        self.restart_at[usize::from(host.0)] = Some(self.now() + self.random.below(400) as u64 * MILLISECOND);
    }

    /// Kills every process at `host`. If `silently`, the whole machine stops responding.
    pub(super) fn crash(&mut self, host: HostId, silently: bool) -> Result<(), Broken> {
        while let Some(index) = self.processes.iter().position(|process| process.shell.host == host) {
            // The layer has done its part for whatever is in the inbox.
            let (process, mut around) = self.process_at(index);
            process.act(&mut around, Application::take_inbox)?;
            let id = process.shell.id;
            self.ledger.life(id).is_deaf = true;
            let mut state = self.network.lock();
            state.down_hosts.extend(silently.then_some(host));
            state.kill(id, silently);
            drop(state);
            self.remove(index);
        }
        Ok(())
    }

    /// Changes the settings of `host`, and reloads them.
    pub(super) fn reload(&mut self, host: HostId, change: impl FnOnce(&mut Settings)) -> Result<(), Broken> {
        let settings = &mut self.settings[usize::from(host.0)];
        let accepted = settings.accepts;
        change(settings);
        let drops_key = accepted.is_some() && settings.accepts != accepted;
        self.ledger.note(format_args!("{host:?} reloads {settings:?}"));
        let (config, rate) = (self.plan.config(settings), settings.bulk_rate);
        let Some((process, mut around)) = self.process(host) else { return Ok(()) };
        if drops_key {
            process.may_have_retired_key_until = around.now + RENEWAL_MAX;
        }
        process.act(&mut around, |_, cx| {
            // A node that is stopping refuses the reload.
            if cx.shell.handle.reload(config).is_ok() {
                cx.shell.layer.refresh(cx.shell.instant(cx.now));
                cx.ledger.life(cx.shell.id).meter.set_rate(rate);
            }
            Ok(())
        })
    }

    // ---- Checks ----

    /// Checks that each replica has one running process, with a link on every lane to every peer.
    pub(super) fn check_connected(&self) -> Result<(), Broken> {
        let is_running = |process: &&Process| {
            process.shell.layer.phase() == Phase::Running
                && !process.is_shutting_down
                && process.hand_off.is_none()
        };
        if self.processes.len() != usize::from(REPLICAS)
            || !self.processes.iter().all(|process| is_running(&process))
        {
            let phases: Vec<_> =
                self.processes.iter().map(|each| (each.shell.id, each.shell.layer.phase())).collect();
            return Err(broken!(Termination, "not all replicas are running: {phases:?}"));
        }
        let ends: Vec<_> =
            self.processes.iter().flat_map(|process| process.shell.links()).map(|link| link.2).collect();
        let is_up = |Process { shell, .. }: &Process| {
            (0..REPLICAS).all(|peer| peer == shell.host.0 || shell.layer.is_up(ReplicaId(peer)))
        };
        let is_complete = ends.len() == usize::from(REPLICAS * (REPLICAS - 1)) * usize::from(self.plan.lanes);
        if is_complete
            && ends.iter().all(|end| ends.contains(&end.peer()))
            && self.processes.iter().all(is_up)
        {
            return Ok(());
        }
        Err(broken!(Connected, "not all peers are up: {ends:?}"))
    }
}
