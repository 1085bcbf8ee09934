//! The scheduler: runs a whole cluster step by step, injects faults and checks the cluster-wide rules.
//!
//! [`Cluster::run`] lists the phases of a run. The other methods are grouped in sections by topic.

use replink_frame::ReplicaId;
use replink_transport::mesh::{DownReason, LEAVE_MAX};

use super::attacker::{Attacker, Capabilities};
use super::defects::Defect;
use super::faults::Recovery;
use super::keys::{self, Stolen};
use super::ledger::Ledger;
use super::migration::Migration;
use super::network::{HostId, Identity, MILLISECOND, Network, SECOND};
use super::plan::{AuthMode, Plan, REPLICAS, SETTLING, Settings};
use super::process::{Process, Seen, config_of};
use super::rotation::Rotation;
use super::rules::{Broken, broken};
use super::traffic::Traffic;
use replink_tests::random::Random;

/// More polls than this at one instant count as a livelock.
const POLLS_MAX: u32 = 20_000;

/// The replicas, the attacker and the fault schedule of one run.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) network: Network,
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) ledger: Ledger,
    pub(super) replicas: Vec<Replica>,
    pub(super) recoveries: Vec<(u64, Recovery)>,
    pub(super) calm_delay: (u64, u64),
    pub(super) rotation: Option<Rotation>,
    pub(super) migration: Option<Migration>,
    /// The number of the current secret, or of the new one during a rotation.
    pub(super) key: u32,
    attacker: Attacker,
    traffic: Traffic,
    pub(super) next_process: u32,
    next_send: u64,
    pub(super) next_attack: u64,
    next_fault: u64,
    /// While set, any link that goes down fails the run.
    calm: bool,
}

/// The index in [`Cluster::replicas`], and the host, of a duplicate process of some replica.
pub(super) const DUPLICATE: HostId = HostId(REPLICAS);

/// The index in [`Cluster::replicas`] of a process that has handed off and not exited yet. It stays on its
/// own host.
pub(super) const PREDECESSOR: HostId = HostId(REPLICAS + 1);

/// One replica. Its settings outlive its processes.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) settings: Settings,
    pub(super) process: Option<Process>,
    pub(super) restart_at: Option<u64>,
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

    pub(super) fn now(&self) -> u64 {
        self.network.lock().now()
    }

    pub(super) fn replica(&mut self, host: HostId) -> &mut Replica {
        &mut self.replicas[usize::from(host.0)]
    }

    /// Returns the regular replicas, without the duplicate and predecessor entries.
    pub(super) fn members(&self) -> &[Replica] {
        &self.replicas[..REPLICAS.into()]
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.network.lock().note(what);
    }

    /// Runs until `done` returns true or `deadline` passes. Returns whether `done` did.
    pub(super) fn run_until(
        &mut self,
        deadline: u64,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Broken> {
        let mut polls = 0;
        loop {
            let now = self.now();
            let (due, next) = self.due_shards(now);
            if !due.is_empty() {
                polls += 1;
                if polls > POLLS_MAX {
                    return Err(broken!(Limits, "shards never become idle: {due:?}"));
                }
                let (host, index) = due[self.random.below(due.len())];
                self.poll(host, index)?;
                continue;
            }
            polls = 0;
            if self.random.once_in(16) {
                self.check_idle(now)?;
            }
            if done(self) {
                return Ok(true);
            }
            if now >= deadline {
                return Ok(false);
            }
            let next_action_at = self.next_action_at();
            let next = [next, self.network.lock().next(), Some(next_action_at), Some(deadline)];
            let next = next.into_iter().flatten().min().unwrap_or(deadline).max(now);
            let answers = {
                let mut state = self.network.lock();
                state.advance(next);
                state.take_answers()
            };
            for (answer, found) in answers {
                answer(found);
            }
            if next_action_at <= next {
                self.act(next)?;
            }
        }
    }

    /// Returns the shards that are due, as (replica index, shard index), and the time at which the next one
    /// is.
    fn due_shards(&mut self, now: u64) -> (Vec<(HostId, usize)>, Option<u64>) {
        let (mut due, mut next) = (Vec::new(), None);
        for (slot, replica) in (0..).map(HostId).zip(&mut self.replicas) {
            let Some(process) = &mut replica.process else { continue };
            for index in 0..process.shards.len() {
                match process.due(index, &self.network, now) {
                    Some(at) if at <= now => due.push((slot, index)),
                    Some(at) => next = Some(next.map_or(at, |next: u64| next.min(at))),
                    None => {}
                }
            }
        }
        (due, next)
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
                self.network.lock().move_host(host);
            }
            self.network.lock().down_hosts.retain(|&down_hosts| down_hosts != host);
            self.note(format_args!("{host:?} starts as process {}", id.0));
            let settings = &self.replicas[usize::from(host.0)].settings;
            let identity = Identity::new(ReplicaId(host.0), id);
            let process = Process::start(&self.network, &self.plan, settings, id, host, identity);
            let replica = self.replica(host);
            (replica.process, replica.restart_at) = (Some(process), None);
        }
    }

    /// Removes the stopped or killed process at `host` and checks that it leaked no sockets.
    pub(super) fn reap(&mut self, host: HostId) -> Result<(), Broken> {
        let Some(process) = self.replica(host).process.take() else { return Ok(()) };
        let id = process.id;
        drop(process);
        self.ledger.forget(id);
        if host == DUPLICATE {
            self.duplicate_exited();
        }
        let mut state = self.network.lock();
        let left = (state.held_by(id), state.open_ends_of(id));
        // A hanging DNS query must not keep sockets alive, so queries are dropped only after the count above.
        let questions = state.cancel_queries(id);
        drop(state);
        drop(questions);
        if left == (0, 0) {
            return Ok(());
        }
        Err(broken!(Termination, "{host:?} exited and leaked (sockets, connections): {left:?}"))
    }

    /// Reloads the settings of `host`, in its duplicate process too if it has one.
    pub(super) fn reload(&mut self, host: HostId) {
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
}
