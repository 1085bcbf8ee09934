//! What goes wrong, and when it is well again.

use replink_frame::ReplicaId;

use super::cluster::{Cluster, PREDECESSOR, Replica};
use super::defects::Defect;
use super::network::{AcceptError, HostId, MILLISECOND, NORMAL_LATENESS, NameServer, SECOND, host_pairs};
use super::plan::REPLICAS;
use super::rules::{Broken, broken};

/// The action that ends a fault.
#[derive(Clone, Debug)]
pub(super) enum Recovery {
    Delay,
    Unblock(Vec<(HostId, HostId)>),
    Connects,
    Operations,
    Registrations,
    Names,
    Roster(HostId),
    Duplicate,
}

impl Cluster {
    /// Injects one random fault.
    pub(super) fn inject_fault(&mut self) -> Result<(), Broken> {
        let host = HostId(u8::try_from(self.random.below(REPLICAS.into())).unwrap());
        let until = self.now() + self.random.between(50, 4_000) as u64 * MILLISECOND;
        match self.random.below(30) {
            0 | 1 => self.spike(until),
            2..=4 => self.partition(host, until),
            5 | 6 => self.cut(),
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
            _ => {
                self.move_link(host);
                self.keep_busy(host);
            }
        }
        Ok(())
    }

    pub(super) fn record_fault(&mut self, what: &'static str) {
        let mut state = self.network.lock();
        state.trace.count(what);
        state.note(format_args!("fault: {what}"));
    }

    fn spike(&mut self, until: u64) {
        self.record_fault("delays");
        self.network.lock().conditions.delay = (10 * MILLISECOND, 400 * MILLISECOND);
        self.recoveries.push((until, Recovery::Delay));
    }

    fn partition(&mut self, host: HostId, until: u64) {
        let (name, pairs): (_, Vec<_>) = match self.random.below(3) {
            0 => ("partition: one pair", host_pairs(host).into_iter().take(2).collect()),
            1 => ("partition: one replica", host_pairs(host)),
            _ => ("partition: one direction", host_pairs(host).into_iter().take(1).collect()),
        };
        self.record_fault(name);
        self.network.lock().conditions.blocked.extend(pairs.iter().copied());
        self.recoveries.push((until, Recovery::Unblock(pairs)));
    }

    fn cut(&mut self) {
        let established = self.network.lock().established();
        if !established.is_empty() {
            self.record_fault("reset");
            let which = established[self.random.below(established.len())];
            self.network.lock().cut(which);
        }
    }

    pub(super) fn crash(&mut self, host: HostId, silently: bool) -> Result<(), Broken> {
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

    pub(super) fn shut_down(&mut self, host: HostId) {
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

    pub(super) fn move_link(&mut self, host: HostId) {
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

    fn keep_busy(&mut self, host: HostId) {
        let until = self.now() + self.random.pick(&[20, 200, 1_000, 3_000]) * MILLISECOND;
        let which = self.random.below(3);
        if let Some(process) = &mut self.replica(host).process {
            let shards = process.shards.len();
            process.shards[which % shards].busy_until = until;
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
    pub(super) fn recover(&mut self, now: u64) -> Result<(), Broken> {
        let (over, left) =
            std::mem::take(&mut self.recoveries).into_iter().partition(|&(until, _)| until <= now);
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
                    (state.conditions.connect_errors, state.conditions.connect_drops) = (0, 0)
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
    pub(super) fn recover_all(&mut self) -> Result<(), Broken> {
        self.recover(u64::MAX)?;
        let now = self.now();
        let mut state = self.network.lock();
        state.clear_accept_errors();
        state.path.disarm();
        drop(state);
        for replica in &mut self.replicas {
            replica.restart_at = replica.restart_at.map(|_| now);
            let slots = replica.process.iter_mut().flat_map(|process| &mut process.shards);
            slots.for_each(|slot| (slot.busy_until, slot.slow_until) = (now, now));
        }
        Ok(())
    }
}

/// The lateness during the "operations are late" fault: one in two operations, by up to 100 ms.
pub(super) const FAULT_LATENESS: (usize, usize) = (2, 100_000_000);

/// The pause after each round of a rotation. It is longer than any handshake.
pub(super) const ROTATION_GAP: u64 = 4 * SECOND;
