//! [`Script`]: the phases of a run.

use std::time::{Duration, Instant};

use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, Network, SECOND};
use replink_transport::mesh::Role;

use super::clients::{Clients, Eavesdropper};
use super::cluster::Cluster;
use super::node::Node;
use super::operator::Operator;
use super::plan::{PHANTOM, Plan};
use super::replica::Replica;
use super::restore::{LEFTOVER, Restore};
use crate::defects::Defect;
use crate::faults::{cut, record, spike};
use crate::rules::{Broken, broken};

/// The interval at which everything but the nodes acts.
const TICK: u64 = 10 * MILLISECOND;

/// The time limit for healing. It is shorter than the lifetime of a learned roster.
const HEALED_WITHIN: u64 = 25 * SECOND;

/// How long the links must stay up to count as settled. Renewals after a key rotation end sooner.
const SETTLED_AFTER: u64 = 6 * SECOND;

/// How long a link may take to return after a reset: `reconnect_max`, and a handshake.
const RECONNECTED_WITHIN: u64 = SECOND;

/// The time limit of a shutdown.
const STOPPED_WITHIN: u64 = 10 * SECOND;

/// The action that ends a fault.
#[derive(Debug)]
enum Recovery {
    Delays((u64, u64)),
    Partition(Vec<(HostId, HostId)>),
}

#[derive(Debug)]
pub(crate) struct Script {
    cluster: Cluster,
    operator: Operator,
    clients: Clients,
    recoveries: Vec<(u64, Recovery)>,
    calm_delay: (u64, u64),
    /// The clock of the clients at virtual time 0.
    epoch: Instant,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        network.lock().hooks = Box::new(Eavesdropper);
        let mut random = Random::new(seed ^ 0x3e3b);
        let cluster = Cluster::new(network, Plan::new(&mut random, defect), random);
        Self {
            operator: Operator::new(cluster.world.plan.founders),
            cluster,
            clients: Clients::default(),
            recoveries: Vec::new(),
            calm_delay: network.lock().conditions.delay,
            epoch: Instant::now(),
        }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        for _ in 0..self.cluster.world.random.between(10, 70) {
            let pause = self.cluster.world.random.pick(&[10, 50, 200, 600]) * MILLISECOND;
            self.run_for(pause)?;
            self.disturb();
        }
        self.heal()?;
        // A replica that answers no introductions cannot confirm a roster.
        if self.cluster.world.plan.silent.is_none() && self.cluster.world.random.once_in(2) {
            self.switch_off_removed();
            self.hand_off()?;
            self.restore()?;
        } else {
            self.flood()?;
        }
        self.stop()
    }

    fn now(&self) -> u64 {
        self.cluster.world.now()
    }

    fn instant(&self, nanos: u64) -> Instant {
        self.epoch + Duration::from_nanos(nanos)
    }

    fn run_for(&mut self, time: u64) -> Result<(), Broken> {
        for _ in 0..time / TICK {
            let (now, instant) = (self.now(), self.instant(self.now()));
            self.recover(now);
            self.cluster.tick(now);
            self.operator.advance(&mut self.cluster, instant)?;
            self.clients.advance(&mut self.cluster.world, instant)?;
            self.cluster.run_until(now + TICK)?;
        }
        Ok(())
    }

    /// Starts a fault, or a change of the membership.
    fn disturb(&mut self) {
        let (now, network) = (self.now(), self.cluster.world.network.clone());
        let random = &mut self.cluster.world.random;
        let (index, kind) = (random.below(self.cluster.replicas.len()), random.below(37));
        let until = now + random.pick(&[10, 500, 1_200, 3_000, 9_000]) * MILLISECOND;
        let (host, key_step) = (self.cluster.replicas[index].host(), self.operator.key_step);
        let period = (self.instant(now), self.instant(until.min(now + 2 * SECOND)));
        let Self { cluster, operator, clients, .. } = self;
        let is_leader = cluster.replicas[index].is_leader(&cluster.world.log);
        // Without a leader the membership does not change, so its absences are short.
        let absence_end = if is_leader { until.min(now + SECOND) } else { until };
        let node = cluster.replicas[index].node.as_mut().filter(|node| !node.is_handing_off());
        match (kind, node) {
            (0..6, _) => operator.add(cluster),
            (6..10, _) => operator.remove(cluster, index),
            (10..12, _) => operator.relocate(cluster, index),
            (12..18, _) => Operator::elect(cluster, index),
            (18..21, _) => {
                network.lock().note(format_args!("{host:?} crashes"));
                cluster.crash(host);
                cluster.replicas[index].restart_at = absence_end;
            }
            (21, Some(_)) => {
                record(&network, "shut down");
                cluster.shut_down(index);
                cluster.replicas[index].restart_at = absence_end;
            }
            (22, Some(node)) => {
                record(&network, "hand-off begins");
                node.begin_hand_off();
                node.schedule();
            }
            (23, Some(node)) => {
                record(&network, "embedder is busy");
                node.thread.busy_until = node.thread.busy_until.max(until.min(now + 3 * SECOND));
            }
            (24..26, _) => self.partition(host, absence_end),
            (26, _) => {
                spike(&network);
                self.recoveries.push((until.min(now + 3 * SECOND), Recovery::Delays(self.calm_delay)));
            }
            (27, _) => cut(&network, &mut cluster.world.random),
            (28, _) if key_step < 4 => operator.begin_rotation(cluster),
            (29, _) if clients.is_idle() => {
                if cluster.world.random.once_in(2) {
                    return clients.flood_without_key(cluster, key_step, period);
                }
                let target = cluster.draw_contact();
                clients.flood_with_key(cluster, target, (key_step, false), period);
            }
            (30, _) if cluster.world.random.once_in(2) => {
                record(&network, "all members restart");
                cluster.restart_all();
            }
            (31..33, _) => Operator::roll_back(cluster, index),
            (33..35, _) => Operator::wipe(cluster, index),
            _ => operator.joinings.iter_mut().for_each(|joining| joining.crash(cluster)),
        }
    }

    /// Cuts `host` off from some machines or from all, in one direction or in both.
    fn partition(&mut self, host: HostId, until: u64) {
        let world = &mut self.cluster.world;
        let (is_total, is_mutual) = (world.random.once_in(2), !world.random.once_in(3));
        let others = (1..40).map(HostId).filter(|_| is_total || world.random.once_in(2));
        let directions = |other| [Some((host, other)), is_mutual.then_some((other, host))];
        let pairs: Vec<_> = others.flat_map(directions).flatten().collect();
        let mut state = world.network.lock();
        state.note(format_args!("{host:?} is cut off until {}us", until / 1_000));
        state.conditions.blocked.extend(&pairs);
        self.recoveries.push((until, Recovery::Partition(pairs)));
    }

    /// Ends the faults that last until `time` at most.
    fn recover(&mut self, time: u64) {
        for (_, recovery) in self.recoveries.extract_if(.., |(until, _)| *until <= time) {
            let conditions = &mut self.cluster.world.network.lock().conditions;
            match recovery {
                Recovery::Delays(delay) => conditions.delay = delay,
                Recovery::Partition(pairs) => conditions.blocked.retain(|pair| !pairs.contains(pair)),
            }
        }
    }

    /// Ends all faults, and waits until the cluster has healed and its links have settled.
    fn heal(&mut self) -> Result<(), Broken> {
        self.cluster.world.network.lock().note(format_args!("the faults end"));
        self.recover(u64::MAX);
        self.cluster.replicas.iter_mut().for_each(|replica| replica.restart_at = 0);
        while self.operator.is_rotating(&self.cluster) {
            self.run_for(10 * TICK)?;
        }
        Operator::add_contacts(&mut self.cluster);
        let deadline = self.now() + HEALED_WITHIN;
        loop {
            let result = self.check_healed();
            self.cluster.world.link_events.clear();
            self.run_for(if result.is_ok() { SETTLED_AFTER } else { 50 * TICK })?;
            if result.is_ok() && self.cluster.world.link_events.is_empty() {
                return Ok(());
            }
            if self.now() > deadline + SETTLED_AFTER {
                return result.and(Err(broken!(Healing, "the links do not settle")));
            }
        }
    }

    fn check_healed(&self) -> Result<(), Broken> {
        self.cluster.check_linked()?;
        if let Some(joining) = self.operator.joinings.first() {
            return Err(broken!(Joins, "{:?} has not joined", joining.host));
        }
        let log = &self.cluster.world.log;
        let is_untold = |replica: &&Replica| !replica.is_member(log) && !replica.is_told;
        match self.cluster.replicas.iter().filter(is_untold).find(|replica| !self.has_stale_majority(replica))
        {
            Some(replica) => {
                let view = replica
                    .node
                    .as_ref()
                    .map(|node| (node.handle.config().nodes, node.handle.stats().membership));
                Err(broken!(
                    Removal,
                    "{:?} does not know that it was removed; it has {view:?}",
                    replica.host()
                ))
            }
            None => Ok(()),
        }
    }

    /// Whether `replica` knows no present address, and asks none from its file because it links with a
    /// majority of other removed voters.
    fn has_stale_majority(&self, replica: &Replica) -> bool {
        let Some(node) = &replica.node else { return false };
        let (roster, peers) = (node.handle.config().nodes, node.links());
        let members = self.cluster.members().filter(|member| !member.is_silent(&self.cluster.world.plan));
        let mut present = members.map(|member| &member.member.address);
        let voters = roster.iter().filter(|entry| entry.role == Role::Voter).map(|entry| entry.id);
        let linked =
            voters.clone().filter(|&id| id == replica.member.id || peers.iter().any(|&(peer, _)| peer == id));
        linked.count() > voters.count() / 2
            && !present.any(|address| roster.iter().any(|entry| entry.address == *address))
    }

    /// Runs until `check` passes, for at most [`HEALED_WITHIN`].
    fn wait_for(&mut self, check: impl Fn(&Cluster) -> Result<(), Broken>) -> Result<(), Broken> {
        let deadline = self.now() + HEALED_WITHIN;
        while check(&self.cluster).is_err() && self.now() < deadline {
            self.run_for(50 * TICK)?;
        }
        check(&self.cluster)
    }

    fn switch_off_removed(&mut self) {
        for index in (0..self.cluster.replicas.len()).rev() {
            if !self.cluster.replicas[index].is_member(&self.cluster.world.log) {
                self.cluster.switch_off(index);
            }
        }
    }

    /// Hands off one member. Its successor must keep the links, also with members that its file lacks.
    fn hand_off(&mut self) -> Result<(), Broken> {
        self.run_for(20 * TICK)?;
        let index = self.cluster.world.random.below(self.cluster.replicas.len());
        let node = self.cluster.replicas[index].node.as_mut().unwrap();
        let before = node.links();
        node.begin_hand_off();
        node.schedule();
        self.run_for(SECOND)?;
        let (replica, world) = (&self.cluster.replicas[index], &self.cluster.world);
        let after = replica.node.as_ref().unwrap().links();
        for link in before {
            let Some(peer) = world.log.latest().get(link.0) else { continue };
            // A successor that knows only its file renews a link to another address.
            if !after.contains(&link) && !replica.started_with_stale_entry(peer) {
                return Err(broken!(HandOffs, "{:?} has lost its link with {}", replica.host(), peer.id));
            }
            if replica.file.iter().all(|node| node.id != peer.id) {
                world.count("a successor keeps a link that its file lacks");
            }
        }
        self.wait_for(Cluster::check_linked)
    }

    /// Takes the whole cluster back in time, next to a leftover process.
    fn restore(&mut self) -> Result<(), Broken> {
        let Some(restore) = Restore::begin(&mut self.cluster, self.operator.key_step) else { return Ok(()) };
        self.run_for(3 * SECOND)?;
        self.wait_for(|cluster| restore.check(cluster).and_then(|()| cluster.check_linked()))?;
        self.run_for(2 * SECOND)?;
        restore.check(&self.cluster)
    }

    /// Floods one member with introductions, and resets one of its links meanwhile. No other link may be
    /// affected.
    fn flood(&mut self) -> Result<(), Broken> {
        let (target, key_step) = (self.cluster.draw_contact(), self.operator.key_step);
        self.cluster.world.network.lock().note(format_args!("replica {} is flooded", target.id));
        let period = (self.instant(self.now()), self.instant(self.now() + 3 * SECOND));
        self.clients.flood_with_key(&mut self.cluster, target.clone(), (key_step, true), period);
        self.clients.flood_without_key(&mut self.cluster, key_step, period);
        self.run_for(2 * SECOND)?;
        let node =
            self.cluster.members().find(|replica| replica.member == target).and_then(|it| it.node.as_ref());
        let mut links = node.map_or_default(Node::links);
        let world = &mut self.cluster.world;
        links.retain(|&(peer, _)| world.log.latest().get(peer).is_some());
        let reset = links.get(world.random.below(links.len())).map(|&(peer, end)| {
            world.network.lock().cut(end.connection);
            (peer.min(target.id), peer.max(target.id))
        });
        let before = world.link_events.len();
        self.run_for(RECONNECTED_WITHIN)?;
        let events = &self.cluster.world.link_events;
        if before > 0 || events.keys().any(|&pair| Some(pair) != reset) {
            return Err(broken!(Undisturbed, "a flood has changed links: {events:?}"));
        }
        self.cluster.check_linked().map_err(|why| broken!(Undisturbed, "a flood delays a link; {why}"))?;
        self.cluster.replicas.iter().try_for_each(|replica| replica.check_peers(&self.cluster.world))
    }

    /// Shuts all replicas down, with introductions in flight.
    fn stop(&mut self) -> Result<(), Broken> {
        self.cluster.crash(PHANTOM);
        self.cluster.crash(LEFTOVER);
        (0..self.cluster.replicas.len()).for_each(|index| self.cluster.shut_down(index));
        let processes: Vec<_> = self.cluster.others.iter().map(|node| node.id).collect();
        let deadline = self.now() + STOPPED_WITHIN;
        while !self.cluster.others.is_empty() && self.now() < deadline {
            self.cluster.run_until(self.now() + 10 * TICK)?;
        }
        let state = self.cluster.world.network.lock();
        match processes.iter().find(|&&process| state.held_by(process) > 0) {
            Some(process) => Err(broken!(Termination, "{process:?} still has sockets")),
            None => self.cluster.others.first().map_or(Ok(()), |node| {
                Err(broken!(Termination, "{:?} at {:?} has not stopped", node.id, node.host))
            }),
        }
    }
}
