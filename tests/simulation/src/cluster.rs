//! The first scenario: starts the processes of a cluster, injects faults and checks the cluster-wide rules.
//!
//! [`Cluster::run`] lists the phases of a run. The other methods are grouped in sections by topic.

use std::assert_matches;
use std::mem;

use replink_frame::ReplicaId;
use replink_handshake::Authentication;
use replink_sim::Random;
use replink_sim::internals::driver::{SimSocket, cookie, end_of};
use replink_sim::internals::network::{
    AcceptError, EndId, HostId, Identity, MILLISECOND, NORMAL_LATENESS, NameServer, Network, ProcessId,
    SECOND,
};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::Site;
use replink_transport::hand_off::HandOffError;
use replink_transport::mesh::{DownReason, LEAVE_MAX};

use super::attacker::{Attacker, Capabilities};
use super::defects::Defect;
use super::duplicates::REPORTED_WITHIN;
use super::endings::Endings;
use super::faults::{self, FAULT_LATENESS, Recovery};
use super::hand_off::{Export, TRANSFER_MAX, Take};
use super::hooks::StateExt;
use super::hosts::{DUPLICATE, REPLICAS};
use super::intruder::Intruder;
use super::keys::{self, Stolen};
use super::ledger::Ledger;
use super::migration::Migration;
use super::path::{CHANGES, Change};
use super::plan::{AuthMode, Plan, SETTLING, Settings, Stage};
use super::process::{PendingHandOff, Process, Seen, config_of, options, resolver};
use super::rotation::Rotation;
use super::rules::{Broken, broken};
use super::traffic::Traffic;

/// Extra time beyond [`LEAVE_MAX`] by which a busy embedder may delay a shutdown.
const LEAVE_SLACK: u64 = 8 * SECOND;

/// The replicas, the attacker and the fault schedule of one run.
#[derive(Debug)]
pub(super) struct Cluster {
    network: Network,
    scheduler: Scheduler<Task>,
    plan: Plan,
    random: Random,
    ledger: Ledger,
    replicas: Vec<Replica>,
    recoveries: Vec<(u64, Recovery)>,
    calm_delay: (u64, u64),
    rotation: Option<Rotation>,
    migration: Option<Migration>,
    /// The number of the current secret, or of the new one during a rotation.
    key: u32,
    attacker: Attacker,
    traffic: Traffic,
    next_process: u32,
    next_send: u64,
    next_attack: u64,
    next_fault: u64,
    /// While set, any link that goes down fails the run.
    calm: bool,
}

/// The index in [`Cluster::replicas`] of a process that has handed off and not exited yet. It stays on its
/// own host.
const PREDECESSOR: HostId = HostId(REPLICAS + 1);

/// A step of the run.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// Polls a shard of the process at this index in [`Cluster::replicas`].
    Poll(HostId, usize),
    /// Checks the rules and the end of the phase, once the shards have become idle.
    Check,
    /// Takes the scheduled actions that are due.
    Act,
}

/// One replica. Its settings outlive its processes.
#[derive(Debug)]
struct Replica {
    settings: Settings,
    process: Option<Process>,
    restart_at: Option<u64>,
}

impl Cluster {
    /// Creates a cluster and starts all replicas.
    pub(super) fn new(network: &Network, seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x5eed);
        let (capacity, calm_delay) = {
            let state = network.lock();
            (state.capacity(), state.conditions.delay)
        };
        let plan = Plan::new(&mut random, capacity);
        let settings = Settings::new(&mut random, &plan);
        let migration = (plan.auth == AuthMode::Migrating).then(|| Migration::new(&mut random));
        let replica = |slot| {
            let restart_at = (slot < REPLICAS).then_some(0);
            Replica { settings: settings.clone(), process: None, restart_at }
        };
        let mut cluster = Self {
            network: network.clone(),
            scheduler: Scheduler::new(network),
            traffic: Traffic::new(&mut random, &plan),
            plan,
            random,
            ledger: Ledger::default(),
            replicas: (0..=PREDECESSOR.0).map(replica).collect(),
            recoveries: Vec::new(),
            calm_delay,
            rotation: None,
            migration,
            key: 0,
            attacker: Attacker::default(),
            next_process: 0,
            next_send: 0,
            next_attack: 0,
            next_fault: u64::MAX,
            calm: false,
        };
        let plan = format!("{:?} {:?}", cluster.plan, cluster.replicas[0].settings);
        network.lock().note(format_args!("capacity {capacity}, {plan}"));
        cluster.restart(0);
        cluster
    }

    /// Runs all phases: faults, recovery, fault-free operation, and shutdown.
    pub(super) fn run(&mut self) -> Result<(), Broken> {
        let start = self.random.between(0, 1_000) as u64 * MILLISECOND;
        self.next_fault = start;
        let (least, most) = self.plan.faults_for;
        let faults_end = start + self.random.between(least, most) as u64 * SECOND;
        self.run_until(faults_end, |_| false)?;
        self.next_fault = u64::MAX;
        self.end_faults()?;
        if !self.plan.heartbeats {
            // Without heartbeats, tampering is only noticed when more is sent on the link.
            self.plan.send_every = self.plan.send_every.min(300);
            self.next_send = self.now();
        }
        let within = self.plan.connected_within();
        let bound = self.now() + within;
        self.run_until(self.now() + SETTLING, |_| false)?;
        if !self.run_until(bound, Self::is_connected)? {
            let live = self.replicas.iter().flat_map(|replica| &replica.process);
            let live: Vec<_> = live.map(|process| self.ledger.live(process.id)).collect();
            return Err(broken!(
                Connected,
                "not connected {} ms after the last fault: {live:?}",
                within / MILLISECOND
            ));
        }
        self.note(format_args!("all are connected"));
        self.calm = true;
        self.ledger.lossless = true;
        let host = HostId(u8::try_from(self.random.below(REPLICAS.into())).unwrap());
        match self.random.below(12) {
            0..3 => self.begin_hand_off(host, true),
            3 if !self.plan.has_weak_links() => self.begin_rotation(),
            4 => (0..3).for_each(|_| self.move_link(host)),
            _ => {}
        }
        self.run_until(self.now() + 2 * SECOND, |_| false)?;
        // Let a planned rotation finish. No link may go down meanwhile.
        self.run_until(self.now() + 60 * SECOND, |cluster| cluster.rotation.is_none())?;
        self.next_send = u64::MAX;
        if !self.run_until(self.now() + 5 * SECOND, Self::is_drained)? {
            let live = self.replicas.iter().flat_map(|replica| &replica.process);
            let ends = live.flat_map(|process| self.ledger.live(process.id)).map(|(_, _, _, end)| end);
            let now = self.now();
            let left = |end| (self.ledger.in_flight_from(end), end, self.network.lock().facts(end, now));
            let left: Vec<_> = ends.map(left).filter(|&(frames, ..)| frames > 0).collect();
            return Err(broken!(Connected, "frames were not delivered on live links: {left:?}"));
        }
        // A link may be in the middle of a renewal.
        if !self.run_until(self.now() + 5 * SECOND, Self::is_connected)? {
            return Err(broken!(Connected, "links are missing although none was reported down"));
        }
        self.check_keys()?;
        self.ledger.lossless = false;
        if self.plan.heartbeats && !self.plan.has_weak_links() && self.random.once_in(4) {
            self.run_with_duplicate()?;
        }
        self.calm = false;
        self.note(format_args!("shutting down"));
        self.end()
    }

    fn now(&self) -> u64 {
        self.network.lock().now()
    }

    fn replica(&mut self, host: HostId) -> &mut Replica {
        &mut self.replicas[usize::from(host.0)]
    }

    /// Returns the regular replicas, without the duplicate and predecessor entries.
    fn members(&self) -> &[Replica] {
        &self.replicas[..REPLICAS.into()]
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.network.lock().note(what);
    }

    /// Runs until `done` returns true or `deadline` passes. Returns whether `done` did.
    fn run_until(&mut self, deadline: u64, mut done: impl FnMut(&mut Self) -> bool) -> Result<bool, Broken> {
        let mut is_checked = false;
        while let Some(task) = self.next_task(deadline, is_checked) {
            match task {
                Task::Poll(host, index) => self.poll(host, index)?,
                Task::Act => self.act(self.now())?,
                Task::Check => {
                    if self.random.once_in(12) {
                        self.check_idle(self.now())?;
                    }
                    if done(self) {
                        return Ok(true);
                    }
                }
            }
            is_checked = matches!(task, Task::Check);
        }
        Ok(done(self))
    }

    fn next_task(&mut self, deadline: u64, is_checked: bool) -> Option<Task> {
        // The check comes first, because the end of a phase may cancel an action.
        let (idle_task, idle_at) =
            if is_checked { (Task::Act, self.next_action_at()) } else { (Task::Check, 0) };
        self.scheduler.next(deadline, |agenda| {
            for (slot, replica) in (0..).map(HostId).zip(&mut self.replicas) {
                let Some(process) = &mut replica.process else { continue };
                for index in 0..process.shards.len() {
                    agenda.add(Task::Poll(slot, index), process.poll_at(index, agenda.now()));
                }
            }
            if agenda.is_idle() {
                agenda.add(idle_task, idle_at);
            }
        })
    }

    fn poll(&mut self, host: HostId, index: usize) -> Result<(), Broken> {
        self.note_changes();
        let Some(process) = &mut self.replicas[usize::from(host.0)].process else { return Ok(()) };
        let mut seen = Seen::default();
        process.poll(index, &self.network, &mut self.ledger, &mut seen)?;
        if self.random.once_in(8) {
            process.check_stats(&self.plan)?;
        }
        let is_over = process.is_over();
        let mut downs = seen.downs.iter().filter(|reason| **reason != DownReason::HandedOver);
        // A duplicate process has links until its peers reject it (H-9).
        if let Some(reason) = downs.next().filter(|_| self.calm && host != DUPLICATE) {
            return Err(broken!(Connected, "a link of {host:?} went down without a fault: {reason}"));
        }
        self.intrude(host);
        self.poll_hand_off(host);
        if is_over {
            self.finish_hand_off(host);
            self.reap_if_stopped(PREDECESSOR)?;
        }
        self.reap_if_stopped(host)
    }

    /// If the process at `host` has stopped, removes it and schedules a restart.
    fn reap_if_stopped(&mut self, host: HostId) -> Result<(), Broken> {
        let Some(process) = &self.replicas[usize::from(host.0)].process else { return Ok(()) };
        if process.is_over() {
            let live = self.ledger.live(process.id);
            if !live.is_empty() {
                return Err(broken!(Events, "{host:?} stopped without reporting these links down: {live:?}"));
            }
            self.reap(host)?;
            if host.0 >= REPLICAS {
                return Ok(());
            }
            let wait = self.random.between(0, 1_000) as u64 * MILLISECOND;
            let restart = self.now() + wait;
            self.replica(host).restart_at = Some(restart);
        }
        Ok(())
    }

    /// Returns the time of the next scheduled action, such as a fault, send or restart.
    fn next_action_at(&self) -> u64 {
        let recoveries = self.recoveries.iter().map(|&(until, _)| until);
        let restarts = self.replicas.iter().filter_map(|replica| replica.restart_at);
        let processes = self.replicas.iter().filter_map(|replica| replica.process.as_ref());
        let hand_off = processes.filter_map(|process| process.hand_off.as_ref()).map(|hand_off| hand_off.at);
        let rotation = self.rotation.as_ref().map(|rotation| rotation.next_at);
        let migration = self.migration.as_ref().map(|migration| migration.next_at);
        let rest = [self.next_send, self.next_attack, self.next_fault];
        recoveries
            .chain(restarts)
            .chain(hand_off)
            .chain(rotation)
            .chain(migration)
            .chain(rest)
            .min()
            .unwrap_or(u64::MAX)
    }

    fn act(&mut self, now: u64) -> Result<(), Broken> {
        self.recover(now)?;
        self.restart(now);
        for host in (0..REPLICAS).map(HostId) {
            let hand_off = self.replica(host).process.as_ref().and_then(|process| process.hand_off.as_ref());
            if hand_off.is_some_and(|hand_off| hand_off.at <= now) {
                self.finish_hand_off(host);
            }
        }
        if self.rotation.as_ref().is_some_and(|rotation| rotation.next_at <= now) {
            self.rotate();
        }
        if self.migration.as_ref().is_some_and(|migration| migration.next_at <= now) {
            self.migrate();
        }
        if self.next_send <= now {
            self.next_send = now + self.random.between(1, self.plan.send_every) as u64 * MILLISECOND;
            let from = self.random.below(REPLICAS.into());
            if let Some(process) = &mut self.replicas[from].process {
                let (network, plan) = (&self.network, &self.plan);
                self.traffic.send(process, network, plan, &mut self.random, &mut self.ledger)?;
                process.recheck_timeouts(now);
            }
        }
        if self.next_attack <= now {
            self.next_attack = now + self.random.between(5, self.plan.attack_every) as u64 * MILLISECOND;
            let vacant: Vec<HostId> = (0..REPLICAS)
                .map(HostId)
                .filter(|&host| self.replicas[usize::from(host.0)].process.is_none())
                .collect();
            if !self.is_open() {
                let capabilities = Capabilities {
                    stolen: self.stolen(),
                    version_1: matches!(self.plan.auth, AuthMode::Old(_)),
                };
                self.attacker.act(&self.network, &mut self.random, &vacant, capabilities);
            }
        }
        if self.next_fault <= now {
            self.next_fault = now + self.random.between(10, self.plan.fault_every) as u64 * MILLISECOND;
            self.inject_fault()?;
        }
        Ok(())
    }

    /// Picks a secret for the attacker: one that no replica accepts any more, or a pair's key, which is
    /// useless against other pairs.
    fn stolen(&mut self) -> Option<Stolen> {
        let in_pairs = self.plan.auth == AuthMode::Pairs;
        let pair = [(0, 1), (1, 2), (2, 0)].map(|(a, b)| (HostId(a), HostId(b)))[self.random.below(3)];
        let secret = |key| if in_pairs { keys::pair_bytes(key, pair) } else { keys::secret_bytes(key) };
        if self.network.lock().has(Defect::KeyLeaks) {
            return Some(Stolen { name: "attack: the key itself", secret: secret(self.key), pair: None });
        }
        if in_pairs && self.random.once_in(2) {
            let name = "attack: another pair's key";
            return Some(Stolen { name, secret: secret(self.key), pair: Some(pair) });
        }
        if self.network.lock().has(Defect::OldKeyStays) {
            return None; // The attacker would get in, which breaks a different rule.
        }
        // During a rotation the previous key is still accepted.
        let retired = self.key.checked_sub(if self.rotation.is_some() { 2 } else { 1 })?;
        Some(Stolen { name: "attack: a retired key", secret: secret(retired), pair: None })
    }

    fn restart(&mut self, now: u64) {
        for host in (0..REPLICAS).map(HostId) {
            if self.replica(host).restart_at.is_none_or(|at| at > now) {
                continue;
            }
            let before = self.replica(PREDECESSOR).process.as_ref();
            if before.is_some_and(|before| before.host == host) {
                // Like a supervisor, wait for the previous process to exit, or there would be two.
                self.replica(host).restart_at = Some(now + 20 * MILLISECOND);
                continue;
            }
            let id = self.new_process();
            if self.plan.has_names && now > 0 && self.random.once_in(3) {
                self.record_fault("replica restarts at a new address");
                self.network.lock().names.move_host(host);
            }
            self.note(format_args!("{host:?} starts as process {}", id.0));
            let settings = &self.replicas[usize::from(host.0)].settings;
            let identity = Identity::new(ReplicaId(host.0), id);
            let process = Process::start(&self.network, &self.plan, settings, id, host, identity);
            let replica = self.replica(host);
            (replica.process, replica.restart_at) = (Some(process), None);
        }
    }

    /// Removes the stopped or killed process at `host` and checks that it leaked no sockets.
    fn reap(&mut self, host: HostId) -> Result<(), Broken> {
        let Some(process) = self.replica(host).process.take() else { return Ok(()) };
        let id = process.id;
        drop(process);
        self.ledger.forget(id);
        if host == DUPLICATE {
            let now = self.now();
            self.ledger.duplicates.exited(now);
        }
        let mut state = self.network.lock();
        let left = (state.held_by(id), state.open_ends_of(id));
        // A hanging DNS query must not keep sockets alive, so queries are dropped only after the count above.
        let questions = state.names.cancel_queries(id);
        drop(state);
        drop(questions);
        if left == (0, 0) {
            return Ok(());
        }
        Err(broken!(Termination, "{host:?} exited and leaked (sockets, connections): {left:?}"))
    }

    /// Reloads the settings of `host`, in its duplicate process too if it has one.
    fn reload(&mut self, host: HostId) {
        let settings = self.replica(host).settings.clone();
        let duplicate = self.replica(DUPLICATE);
        if duplicate.process.as_ref().is_some_and(|duplicate| duplicate.replica.0 == host.0) {
            duplicate.settings = settings;
            self.apply_settings(DUPLICATE);
        }
        self.apply_settings(host);
    }

    fn apply_settings(&mut self, host: HostId) {
        let replica = &mut self.replicas[usize::from(host.0)];
        let Some(process) = &mut replica.process else { return };
        process.max_pending = process.max_pending.max(replica.settings.max_pending);
        process.queue_frames = process.queue_frames.max(replica.settings.queue_frames);
        if process.stopping.is_some() {
            return;
        }
        process.stage = replica.settings.stage;
        process
            .handle
            .reload(config_of(&self.network, &self.plan, HostId(process.replica.0), &replica.settings))
            .unwrap();
        self.ledger.reports.reload(process.id);
    }

    /// Ends all faults and waits for rotations, migrations, hand-offs and restarts to finish.
    fn end_faults(&mut self) -> Result<(), Broken> {
        self.recover_all()?;
        let settled = |cluster: &mut Self| {
            cluster.rotation.is_none()
                && cluster.migration.is_none()
                && cluster.replicas[usize::from(REPLICAS)..].iter().all(|slot| slot.process.is_none())
                && cluster
                    .members()
                    .iter()
                    .all(|replica| replica.process.as_ref().is_some_and(|process| process.stopping.is_none()))
        };
        if self.run_until(self.now() + 60 * SECOND, settled)? {
            return Ok(());
        }
        Err(broken!(Termination, "the cluster did not recover from the last faults"))
    }

    /// Shuts all replicas down gracefully with frames in flight. None may be lost (C-3).
    fn end(&mut self) -> Result<(), Broken> {
        for process in self.replicas.iter_mut().flat_map(|replica| &mut replica.process) {
            for _ in 0..3 {
                let (network, plan) = (&self.network, &self.plan);
                self.traffic.send(process, network, plan, &mut self.random, &mut self.ledger)?;
            }
        }
        self.ledger.gaps.check_senders()?;
        self.ledger.endings.values().try_for_each(Endings::check_downs)?;
        self.ledger.lossless = true;
        let now = self.now();
        for host in (0..REPLICAS).map(HostId) {
            if let Some(process) = &mut self.replicas[usize::from(host.0)].process {
                process.stopping = Some(now);
                process.handle.shutdown();
                self.ledger.causes.stopped.insert(process.id);
            }
        }
        let leave = u64::try_from(LEAVE_MAX.as_nanos()).unwrap() + SECOND;
        let gone = |cluster: &mut Self| {
            for replica in &mut cluster.replicas {
                replica.restart_at = None;
            }
            cluster.replicas.iter().all(|replica| replica.process.is_none())
        };
        if self.run_until(now + leave, gone)? {
            return Ok(());
        }
        Err(broken!(Termination, "not all replicas stopped in time"))
    }

    // ---- Invariant checks ----

    /// Checks the invariants of each process that has no pending work.
    fn check_idle(&mut self, now: u64) -> Result<(), Broken> {
        for Replica { process, settings, .. } in &self.replicas {
            let Some(process) = process else { continue };
            if process.is_idle(now) {
                process.check(&self.plan, &mut self.ledger)?;
                if process.stopping.is_none() {
                    let live = self.ledger.live(process.id);
                    let this = (process.id, process.replica);
                    for peer in (0..REPLICAS).filter(|&peer| peer != process.replica.0) {
                        let is_linked = live.iter().any(|&(linked, ..)| linked.0 == peer);
                        let is_wanted = settings.without != Some(HostId(peer));
                        self.ledger.reports.check_peer(
                            this,
                            ReplicaId(peer),
                            is_linked || !is_wanted,
                            now,
                        )?;
                    }
                }
            }
            let leave = u64::try_from(LEAVE_MAX.as_nanos()).unwrap() + LEAVE_SLACK;
            if process.stopping.is_some_and(|since| now > since + leave) {
                return Err(broken!(Termination, "{:?} did not stop in time", process.host));
            }
        }
        Ok(())
    }

    /// Whether every pair of replicas has a link on every lane, at both ends.
    fn is_connected(&mut self) -> bool {
        let live: Vec<_> = self
            .members()
            .iter()
            .map(|replica| {
                replica.process.as_ref().map_or(Vec::new(), |process| self.ledger.live(process.id))
            })
            .collect();
        let each = usize::from(self.plan.lanes) * usize::from(REPLICAS - 1);
        let both = |(index, links): (usize, &Vec<_>)| {
            let here = u8::try_from(index).unwrap();
            links.len() == each
                && links.iter().all(|&(peer, lane, _, end): &(ReplicaId, _, _, _)| {
                    live[usize::from(peer.0)]
                        .iter()
                        .any(|&(other, at, _, its)| (other.0, at, its.peer()) == (here, lane, end))
                })
        };
        // A link that was tampered with is about to fail, so it does not count.
        let state = self.network.lock();
        let is_whole = |&(_, _, _, end): &(_, _, _, EndId)| !state.path().is_changed(end.connection);
        live.iter().enumerate().all(both) && live.iter().flatten().all(is_whole)
    }

    /// Whether every frame accepted on a live link has been delivered.
    fn is_drained(&mut self) -> bool {
        let processes = self.replicas.iter().flat_map(|replica| &replica.process);
        let mut links = processes.flat_map(|process| self.ledger.live(process.id));
        links.all(|(_, _, _, end)| self.ledger.in_flight_from(end) == 0)
    }

    /// Checks that no link uses a retired key or is unauthenticated.
    fn check_keys(&self) -> Result<(), Broken> {
        let in_pairs = self.plan.auth == AuthMode::Pairs;
        for process in self.replicas.iter().flat_map(|replica| &replica.process) {
            for number in 0..self.key {
                let old = keys::ids(number, in_pairs, HostId(process.replica.0));
                let links: usize = old.into_iter().map(|old| process.handle.key_in_use(old)).sum();
                if links > 0 {
                    return Err(broken!(Keys, "{links} links of {:?} use key {number}", process.host));
                }
            }
            let stats = process.handle.stats();
            if stats.links.iter().any(|link| link.peer.authentication == Authentication::Disabled) {
                return Err(broken!(Keys, "{:?} has links without a key: {stats:?}", process.host));
            }
        }
        Ok(())
    }

    // ---- Faults ----

    /// Injects one random fault.
    fn inject_fault(&mut self) -> Result<(), Broken> {
        let host = HostId(u8::try_from(self.random.below(REPLICAS.into())).unwrap());
        let until = self.now() + self.random.between(50, 4_000) as u64 * MILLISECOND;
        match self.random.below(32) {
            0 | 1 => self.spike(until),
            2..=4 => self.partition(host, until),
            5 | 6 => faults::cut(&self.network, &mut self.random),
            7 => self.crash(host, false)?,
            8 => self.crash(host, true)?,
            9 => self.shut_down(host),
            10 => self.begin_rotation(),
            11 => self.drop_from_roster(host, until),
            12 => self.change_limits(host),
            13 | 14 => self.move_link(host),
            15 => self.keep_busy(host),
            16 => self.slow_down(host, until),
            17 => self.break_accept(host),
            18 => self.break_connects(until),
            19 => self.delay_operations(until),
            20 => self.break_registrations(until),
            21..=23 => self.tamper(),
            24 => self.reload_with_a_mistake(host)?,
            25 => self.break_names(until),
            26 | 27 => self.begin_hand_off(host, false),
            28 => {
                let is_copy = self.random.once_in(2);
                if self.start_duplicate(ReplicaId(host.0), is_copy) {
                    self.recoveries.push((until, Recovery::Duplicate));
                }
            }
            29 | 30 => self.end_link(host),
            _ => {
                self.move_link(host);
                self.keep_busy(host);
            }
        }
        Ok(())
    }

    fn record_fault(&self, what: &'static str) {
        faults::record(&self.network, what);
    }

    fn spike(&mut self, until: u64) {
        faults::spike(&self.network);
        self.recoveries.push((until, Recovery::Delay));
    }

    fn partition(&mut self, host: HostId, until: u64) {
        let pairs = faults::partition(&self.network, &mut self.random, host);
        self.recoveries.push((until, Recovery::Unblock(pairs)));
    }

    fn crash(&mut self, host: HostId, silently: bool) -> Result<(), Broken> {
        let Some(process) = &self.replica(host).process else { return Ok(()) };
        let id = process.id;
        self.record_fault(if silently { "machine vanishes" } else { "process dies" });
        let mut state = self.network.lock();
        if silently && host != PREDECESSOR {
            state.down_hosts.push(host);
        }
        state.kill(id, silently);
        drop(state);
        self.reap(host)?;
        if silently && self.replica(PREDECESSOR).process.as_ref().is_some_and(|before| before.host == host) {
            self.crash(PREDECESSOR, true)?; // it ran on the same machine
        }
        if host.0 >= REPLICAS {
            return Ok(());
        }
        let away = if silently { self.plan.vanishes_for } else { 3_000 };
        let restart = self.now() + self.random.between(0, away) as u64 * MILLISECOND;
        self.replica(host).restart_at = Some(restart);
        Ok(())
    }

    fn shut_down(&mut self, host: HostId) {
        let now = self.now();
        if let Some(process) =
            self.replica(host).process.as_mut().filter(|process| process.stopping.is_none())
        {
            process.stopping = Some(now);
            process.handle.shutdown();
            let id = process.id;
            self.ledger.causes.stopped.insert(id);
            self.record_fault("shut down");
        }
    }

    fn drop_from_roster(&mut self, host: HostId, until: u64) {
        let other = HostId((host.0 + 1) % REPLICAS);
        if self.replica(host).settings.without.is_none() {
            self.record_fault("roster changes");
            self.ledger.causes.off_roster.insert(ReplicaId(host.0));
            self.replica(host).settings.without = Some(other);
            self.reload(host);
            self.recoveries.push((until, Recovery::Roster(host)));
        }
    }

    fn change_limits(&mut self, host: HostId) {
        self.record_fault("limits change");
        let mut settings = self.replica(host).settings.clone();
        settings.change_limits(&mut self.random);
        self.replica(host).settings = settings;
        self.reload(host);
    }

    fn move_link(&mut self, host: HostId) {
        let Some(process) = &self.replicas[usize::from(host.0)].process else { return };
        let links = process.handle.stats().links;
        if !links.is_empty() {
            let link = links[self.random.below(links.len())].link;
            // The target may be the link's current shard, or one that does not exist.
            let to = self.random.below(process.shards.len() + 1);
            process.handle.move_link(link, to);
            self.record_fault("link is asked to move");
        }
    }

    /// Ends a link of which the embedder has not seen the end. The node may have closed or renewed it.
    fn end_link(&mut self, host: HostId) {
        let Some(process) = &self.replicas[usize::from(host.0)].process else { return };
        let links = self.ledger.live(process.id);
        if !links.is_empty() {
            let (peer, _, link, _) = links[self.random.below(links.len())];
            self.note(format_args!("process {} ends {link}", process.id.0));
            process.handle.end_link(link);
            self.ledger.endings.entry(process.id).or_default().handle_call(link);
            self.ledger.causes.found_fault.insert((process.replica, peer));
            self.record_fault("the server ends a link");
        }
    }

    fn keep_busy(&mut self, host: HostId) {
        let until = self.now() + self.random.pick(&[20, 200, 1_000, 3_000]) * MILLISECOND;
        let which = self.random.below(3);
        if let Some(process) = &mut self.replica(host).process {
            let shards = process.shards.len();
            process.shards[which % shards].thread.busy_until = until;
            self.record_fault("embedder is busy");
        }
    }

    fn slow_down(&mut self, host: HostId, until: u64) {
        let which = self.random.below(3);
        if let Some(process) = &mut self.replica(host).process {
            let shards = process.shards.len();
            process.shards[which % shards].slow_until = until;
            self.record_fault("embedder is slow");
        }
    }

    fn break_accept(&mut self, host: HostId) {
        self.record_fault("accept fails");
        let times = self.random.between(1, 7);
        let error = self.random.pick(&[AcceptError::OutOfFiles, AcceptError::Aborted]);
        self.network.lock().break_accept(host, error, times);
    }

    fn break_connects(&mut self, until: u64) {
        self.record_fault("connects fail");
        let mut state = self.network.lock();
        (state.conditions.connect_errors, state.conditions.connect_drops) = (3, 3);
        drop(state);
        self.recoveries.push((until, Recovery::Connects));
    }

    fn delay_operations(&mut self, until: u64) {
        self.record_fault("operations are late");
        self.network.lock().conditions.lateness = FAULT_LATENESS;
        self.recoveries.push((until, Recovery::Operations));
    }

    fn break_registrations(&mut self, until: u64) {
        self.record_fault("registrations fail");
        self.network.lock().conditions.register_errors = 4;
        self.recoveries.push((until, Recovery::Registrations));
    }

    fn break_names(&mut self, until: u64) {
        if self.plan.has_names {
            let (names, what) = self.random.pick(&[
                (NameServer::Hangs, "the name server hangs"),
                (NameServer::Fails, "the name server fails"),
            ]);
            self.record_fault(what);
            self.network.lock().conditions.names = names;
            self.recoveries.push((until, Recovery::Names));
        }
    }

    /// Reloads an invalid configuration, which the node must refuse.
    fn reload_with_a_mistake(&mut self, host: HostId) -> Result<(), Broken> {
        let which = self.random.below(3);
        let Replica { process, settings, .. } = &self.replicas[usize::from(host.0)];
        let Some(process) = process.as_ref().filter(|process| process.stopping.is_none()) else {
            return Ok(());
        };
        let mut config = self.plan.config(host, settings);
        let is_taken = self.network.lock().has(Defect::InvalidConfigAccepted);
        let mistake = match which {
            _ if is_taken => "none",
            0 => {
                config.link.lanes += 1;
                "reload: setting needs a restart"
            }
            1 => {
                config.nodes.retain(|node| node.id.0 != host.0);
                "reload: without this replica"
            }
            _ => {
                config.link.send_queue_bytes = 1;
                "reload: send queue too small"
            }
        };
        let answer = process.handle.reload(config);
        self.record_fault(mistake);
        if answer.is_ok() {
            return Err(broken!(Reloads, "{host:?} accepted an invalid configuration, {mistake}"));
        }
        Ok(())
    }

    /// Ends the faults that have expired by `now`.
    fn recover(&mut self, now: u64) -> Result<(), Broken> {
        let (over, left) = mem::take(&mut self.recoveries).into_iter().partition(|&(until, _)| until <= now);
        self.recoveries = left;
        let over: Vec<(u64, Recovery)> = over;
        for (_, recover) in over {
            let mut state = self.network.lock();
            state.note(format_args!("recovery: {recover:?}"));
            match recover {
                Recovery::Delay => state.conditions.delay = self.calm_delay,
                Recovery::Unblock(pairs) => pairs.iter().for_each(|pair| {
                    state.conditions.blocked.remove(pair);
                }),
                Recovery::Connects => {
                    (state.conditions.connect_errors, state.conditions.connect_drops) = (0, 0);
                }
                Recovery::Operations => state.conditions.lateness = NORMAL_LATENESS,
                Recovery::Registrations => state.conditions.register_errors = 0,
                Recovery::Names => state.conditions.names = NameServer::Answers,
                Recovery::Roster(host) => {
                    drop(state);
                    self.replica(host).settings.without = None;
                    self.reload(host);
                }
                Recovery::Duplicate => {
                    drop(state);
                    self.end_duplicate()?;
                }
            }
        }
        Ok(())
    }

    /// Ends every fault. Their effects may persist for a while.
    fn recover_all(&mut self) -> Result<(), Broken> {
        self.recover(u64::MAX)?;
        let now = self.now();
        let mut state = self.network.lock();
        state.clear_accept_errors();
        state.path_mut().disarm();
        drop(state);
        for replica in &mut self.replicas {
            replica.restart_at = replica.restart_at.map(|_| now);
            let slots = replica.process.iter_mut().flat_map(|process| &mut process.shards);
            slots.for_each(|slot| (slot.thread.busy_until, slot.slow_until) = (now, now));
        }
        Ok(())
    }

    // ---- Tampering and intrusion ----

    /// Arranges to tamper with the next bytes of one link.
    fn tamper(&mut self) {
        let change = self.random.pick(&CHANGES);
        if change == Change::Forge && self.plan.has_weak_links() {
            return; // Version 1 cannot authenticate a reject (H-7).
        }
        let side = self.random.below(2);
        let mut state = self.network.lock();
        let mut ends: Vec<EndId> =
            state.established().into_iter().map(|connection| EndId { connection, side }).collect();
        // A forged reject targets a dialer that is still finishing its handshake.
        if change == Change::Forge {
            for end in &mut ends {
                end.side = 1;
            }
            ends.retain(|&end| !state.path().has_records(end.peer()));
        } else {
            ends.retain(|&end| state.path().has_records(end));
        }
        if !ends.is_empty() {
            let end = ends[self.random.below(ends.len())];
            state.note(format_args!("tampering with {end:?}: {change:?}"));
            state.path_mut().arm(end, change);
        }
    }

    /// Copies newly applied tampering from the network to the ledger.
    fn note_changes(&mut self) {
        let mut state = self.network.lock();
        for (end, change) in state.path_mut().take_fresh() {
            state.trace.count(change.name());
            let accepted = self.ledger.accepted_at(end);
            self.ledger.changed.record(end, accepted, change);
        }
    }

    /// Lets the intruder, if there is one, react to the state of `host`, which has just been polled.
    fn intrude(&mut self, host: HostId) {
        let Some(intruder) = self.migration.as_mut().and_then(|migration| migration.intruder.as_mut()) else {
            return;
        };
        // H-1: replica 0 accepts no links.
        let process = self.replicas[usize::from(host.0)].process.as_ref();
        let Some(process) = process.filter(|_| (1..REPLICAS).contains(&host.0)) else { return };
        intruder.react(host, process, &self.network, &mut self.ledger);
    }

    // ---- Key rotation and migration ----

    /// Starts a rotation unless one, or a migration, is running. The first round offers the new key and still
    /// accepts the old one, and the second drops the old one.
    fn begin_rotation(&mut self) {
        if self.rotation.is_none() && self.migration.is_none() {
            self.start_rotation(false);
        }
    }

    /// Starts a rotation. See [`Rotation::new`].
    fn start_rotation(&mut self, acceptors_first: bool) {
        let now = self.now();
        self.ledger.new_rotation();
        self.key += 1;
        self.network.lock().trace.count("rotation begins");
        self.rotation = Some(Rotation::new(&mut self.random, acceptors_first, now));
    }

    /// Performs the next step of the rotation.
    fn rotate(&mut self) {
        let (key, now) = (self.key, self.now());
        let Some(rotation) = &mut self.rotation else { return };
        let Some((host, drops_old)) = rotation.step(&mut self.random, now) else {
            self.rotation = None;
            return;
        };
        let mut state = self.network.lock();
        let step = if drops_old { "drops the old key" } else { "offers the new key" };
        state.note(format_args!("rotation: {host:?} {step}"));
        state.trace.count(if drops_old { "old key dropped" } else { "new key offered" });
        drop(state);
        let settings = &mut self.replica(host).settings;
        settings.accepts = if drops_old { None } else { Some(settings.offers) };
        settings.offers = key;
        if drops_old {
            self.ledger.causes.key_dropped.insert(ReplicaId(host.0));
        }
        if !(drops_old && self.network.lock().has(Defect::OldKeyStays)) {
            self.reload(host);
        }
    }

    /// Performs the next step of the migration.
    fn migrate(&mut self) {
        let has_key = |process: &Process| process.stage != Stage::Open;
        let all_have = self.members().iter().all(|replica| replica.process.as_ref().is_some_and(has_key));
        let wait = self.random.between(0, 3_000) as u64 * MILLISECOND;
        let now = self.now();
        let Some(migration) = &mut self.migration else { return };
        migration.next_at = now + wait;
        let Some(&host) = migration.order.get(migration.done) else {
            self.migration = None;
            return;
        };
        let closes = migration.done >= usize::from(REPLICAS);
        if closes && !all_have {
            return;
        }
        // Half of the migrations pause here for a key rotation, whose graceful closes an intruder tries to
        // exploit.
        if closes && mem::take(&mut migration.rotation_pending) {
            migration.intruder = Some(Intruder::default());
            return self.start_rotation(true);
        }
        if self.rotation.is_some() {
            return;
        }
        if let Some(mut intruder) = migration.intruder.take() {
            intruder.close_until(u64::MAX, &mut self.network.lock());
            self.ledger.new_rotation(); // the next step retires links too
            return;
        }
        migration.done += 1;
        if closes {
            self.record_fault("a replica requires the key");
            self.ledger.causes.key_dropped.insert(ReplicaId(host.0));
            self.replica(host).settings.stage = Stage::Closed;
            self.reload(host);
        } else {
            self.record_fault("a replica gets its first key");
            self.replica(host).settings.stage = Stage::Migrating;
            self.shut_down(host);
        }
    }

    /// Whether some replica may accept a peer without a key, so that an attacker could legitimately get in.
    fn is_open(&self) -> bool {
        let mut live = self.replicas.iter().flat_map(|replica| &replica.process);
        self.migration.is_some() || live.any(|process| process.stage != Stage::Closed)
    }

    // ---- Hand-off ----

    /// Starts a hand-off at `host`. If `fault_free`, the successor survives and waits long enough for all
    /// links.
    fn begin_hand_off(&mut self, host: HostId, fault_free: bool) {
        let now = self.now();
        // Busy shards may not have exported all their links by then.
        let timeout_ms = if fault_free { 4_000 } else { self.random.pick(&[5, 100, 4_000]) };
        let dies_after = (!fault_free && self.random.once_in(3)).then(|| self.random.below(5));
        let mixed_up = (!fault_free && self.random.once_in(4)).then(|| self.random.below(2));
        // The successor would refuse links with a key that should be gone, which breaks a different rule.
        if self.replica(PREDECESSOR).process.is_some() || self.network.lock().has(Defect::OldKeyStays) {
            return;
        }
        let network = self.network.clone();
        let process = self.replica(host).process.as_mut();
        let Some(process) = process.filter(|process| process.stopping.is_none()) else { return };
        let Some(export) = Export::begin(&network, host, process.id, &process.handle) else { return };
        let at = now + timeout_ms * MILLISECOND;
        process.hand_off = Some(PendingHandOff { export, at, is_complete: false, dies_after, mixed_up });
        process.stopping = Some(now);
        let id = process.id;
        self.ledger.causes.handed_over.insert(id);
        self.record_fault("hand-off begins");
    }

    /// Brings the transfer forward once all links have been collected.
    fn poll_hand_off(&mut self, host: HostId) {
        let (now, wait) = (self.now(), self.random.below(TRANSFER_MAX) as u64 * MILLISECOND);
        let Some(hand_off) =
            self.replica(host).process.as_mut().and_then(|process| process.hand_off.as_mut())
        else {
            return;
        };
        if !hand_off.is_complete && hand_off.export.is_complete() {
            hand_off.is_complete = true;
            hand_off.at = hand_off.at.min(now + wait);
        }
    }

    /// Passes the links and the listener to the successor, unless it dies. The old process runs on until it
    /// stops.
    fn finish_hand_off(&mut self, host: HostId) {
        let Some(mut old) = self.replica(host).process.take() else { return };
        let Some(PendingHandOff { export, is_complete, dies_after, mixed_up, .. }) = old.hand_off.take()
        else {
            self.replica(host).process = Some(old);
            return;
        };
        let id = self.new_process();
        let Self { network, plan, replicas, ledger, random, .. } = self;
        let settings = &replicas[usize::from(host.0)].settings;
        let site = Site { network, host, process: id, shards: old.shards.len() };
        let config = config_of(network, plan, HostId(old.replica.0), settings);
        let mut count = 0;
        let transfer = |socket: &SimSocket, take: Take<'_>| {
            if dies_after == Some(count) {
                return Err(HandOffError::Closed);
            }
            count += 1;
            // A ticket is valid for only one socket.
            if mixed_up == Some(count - 1) {
                let taken = take(&[]);
                assert_matches!(
                    taken,
                    Err(HandOffError::Refused(_)),
                    "a link was accepted with the wrong socket: {taken:?}"
                );
                network.lock().trace.count("hand-off: sockets are mixed up");
                return taken;
            }
            take(&cookie(socket))?;
            ledger.changed.inherit(end_of(socket).peer());
            let mut state = network.lock();
            if state.has(Defect::HandedOverIsReset) {
                state.cut(end_of(socket).connection);
            }
            Ok(())
        };
        let successor = export.give(site, config, options(site.network, plan, old.replica), random, transfer);
        let given = successor.taken.len();
        let mut state = network.lock();
        state.note(format_args!(
            "{host:?}: process {} took {given} links from process {}; lost: {:?}",
            id.0, old.id.0, successor.lost
        ));
        ledger.causes.handle_losses(id, &successor.lost);
        ledger
            .causes
            .inherited_shut
            .extend(successor.taken.iter().filter(|&&end| state.facts(end, 0).is_shut));
        if given > 0 && dies_after.is_none() {
            state.trace.count("hand-off: links transferred");
        }
        if successor.has_refused_a_link() {
            state.trace.count("hand-off: a link is refused");
        }
        if !is_complete {
            state.trace.count("hand-off: not all links in time");
        }
        if dies_after.is_some() {
            state.trace.count("hand-off: the successor dies");
            drop(state);
            drop(successor);
            let restart = self.now() + self.random.between(0, 2_000) as u64 * MILLISECOND;
            self.replica(host).restart_at = Some(restart);
        } else {
            drop(state);
            let next = Process::new(site, plan, settings, successor.start(resolver(site)));
            self.replica(host).process = Some(next);
        }
        self.replica(PREDECESSOR).process = Some(old);
    }

    /// Allocates a process ID.
    fn new_process(&mut self) -> ProcessId {
        self.next_process += 1;
        ProcessId(self.next_process)
    }

    // ---- Duplicate processes ----

    /// Starts a second process of `replica`: a new incarnation or, if `is_copy`, a clone. Returns whether it
    /// started.
    fn start_duplicate(&mut self, replica: ReplicaId, is_copy: bool) -> bool {
        // During a migration, a duplicate cannot be distinguished from a replica that restarted with its
        // first key.
        if self.plan.auth == AuthMode::Migrating || self.replica(DUPLICATE).process.is_some() {
            return false;
        }
        let first = self.replicas[usize::from(replica.0)].process.as_ref().filter(|_| is_copy);
        let copied = first.map(|first| self.network.lock().identity(first.id));
        self.record_fault(if copied.is_some() { "cloned process" } else { "two processes of one replica" });
        let id = self.new_process();
        let settings = self.replicas[usize::from(replica.0)].settings.clone();
        let identity = copied.unwrap_or_else(|| Identity::new(replica, id));
        let process = Process::start(&self.network, &self.plan, &settings, id, DUPLICATE, identity);
        let slot = self.replica(DUPLICATE);
        (slot.process, slot.settings) = (Some(process), settings);
        if !self.network.lock().has(Defect::DuplicateUnknown) {
            self.ledger.duplicates.started(replica);
        }
        true
    }

    /// Kills the duplicate process or shuts it down gracefully.
    fn end_duplicate(&mut self) -> Result<(), Broken> {
        if self.random.once_in(2) {
            return self.crash(DUPLICATE, false);
        }
        self.shut_down(DUPLICATE);
        Ok(())
    }

    /// Runs a duplicate without other faults. The original must keep its links, and the duplicate must be
    /// reported by itself and by each replica that it dials.
    fn run_with_duplicate(&mut self) -> Result<(), Broken> {
        // Skip the highest replica: it never dials (H-1), and peers dial its configured address.
        let replica = ReplicaId(u8::try_from(self.random.below(usize::from(REPLICAS) - 1)).unwrap());
        // A pong queued behind frames for longer than C-1 allows would let the duplicate take the link.
        if self.plan.is_narrow() || !self.start_duplicate(replica, false) {
            return Ok(());
        }
        let all_reported = |cluster: &mut Self| {
            let now = cluster.now();
            let slots = (replica.0 + 1..=DUPLICATE.0).map(usize::from);
            let mut processes = slots.filter_map(|slot| cluster.replicas[slot].process.as_ref());
            processes.all(|process| cluster.ledger.duplicates.has_reported(process.id, replica, now))
        };
        // Pause the attacker, which could lock the duplicate out: it has no reserved pending slot at its
        // peers.
        let next_attack = mem::replace(&mut self.next_attack, u64::MAX);
        let were_reported = self.run_until(self.now() + REPORTED_WITHIN, all_reported)?;
        self.next_attack = next_attack;
        if !were_reported {
            let reported = &self.ledger.duplicates;
            return Err(broken!(
                Duplicates,
                "not every process reported the duplicate of {replica}: {reported:?}"
            ));
        }
        self.record_fault("duplicate reported everywhere");
        let wait = self.random.between(0, 2_000) as u64 * MILLISECOND;
        self.run_until(self.now() + wait, |_| false)?;
        self.end_duplicate()?;
        let is_as_before =
            |cluster: &mut Self| cluster.replica(DUPLICATE).process.is_none() && cluster.is_connected();
        if !self.run_until(self.now() + 10 * SECOND, is_as_before)? {
            return Err(broken!(Duplicates, "{replica} did not recover after its duplicate was stopped"));
        }
        Ok(())
    }
}
