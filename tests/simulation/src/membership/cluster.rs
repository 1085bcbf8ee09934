//! [`Cluster`]: all replicas, and their processes.

use replink_frame::ReplicaId;
use replink_sim::Random;
use replink_sim::internals::network::{HostId, Network, ProcessId, SECOND, address_of};
use replink_sim::internals::scheduler::Scheduler;
use replink_transport::config::{Config, NodeConfig};
use replink_transport::membership::Member;
use replink_transport::mesh::Role;
use replink_transport::node::NodeOptions;

use super::log::{Log, is_majority, voters_of};
use super::node::Node;
use super::plan::Plan;
use super::replay::Replay;
use super::replica::{Replica, World};
use crate::rules::{Broken, broken};

/// How late followers may learn of a commit.
///
/// A replica that asks its voters about a newer roster waits only so long for them. This delay is several
/// times as long, so that some of those inquiries end before the voters know the roster.
const LATE_COMMIT: u64 = 4 * SECOND;

/// The poll of one process.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// An index into [`Cluster::replicas`].
    Replica(usize),
    /// An index into [`Cluster::others`].
    Other(usize),
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) world: World,
    /// The members, and the removed replicas that have not been switched off.
    pub(super) replicas: Vec<Replica>,
    /// Processes without an embedder: those that are about to exit, and one without a key.
    pub(super) others: Vec<Node>,
    last_process: u32,
    scheduler: Scheduler<Task>,
}

impl Cluster {
    /// Creates a cluster whose founders are about to start.
    pub(super) fn new(network: &Network, plan: Plan, random: Random) -> Self {
        network.lock().note(format_args!("{plan:?}"));
        let founder = |id| NodeConfig::new(ReplicaId(id), address_of(HostId(id)), Role::Voter);
        let founders: Vec<_> = (1..=plan.founders).map(founder).collect();
        let replica = |node: &NodeConfig| {
            let mut replica = Replica::new(node.clone().into(), founders.clone(), 0);
            replica.reset_log(1);
            replica
        };
        let replicas = founders.iter().map(replica).collect();
        let log = Log::new(founders, plan.anchor.unwrap_or(ReplicaId(1)), plan.history);
        let world = World {
            network: network.clone(),
            plan,
            random,
            log,
            link_events: [].into(),
            announced: [].into(),
            restore_rule: None,
        };
        Self { world, replicas, others: Vec::new(), last_process: 0, scheduler: Scheduler::new(network) }
    }

    /// Polls the processes that are due up to `deadline`.
    pub(super) fn run_until(&mut self, deadline: u64) -> Result<(), Broken> {
        while let Some(task) = self.next_task(deadline) {
            match task {
                Task::Replica(index) => self.poll_replica(index)?,
                Task::Other(index) => self.poll_other(index),
            }
        }
        Ok(())
    }

    fn next_task(&mut self, deadline: u64) -> Option<Task> {
        self.scheduler.next(deadline, |agenda| {
            for (index, replica) in self.replicas.iter().enumerate() {
                if let Some(node) = &replica.node {
                    agenda.add(Task::Replica(index), node.thread.poll_at());
                }
            }
            for (index, node) in self.others.iter().enumerate() {
                agenda.add(Task::Other(index), node.thread.poll_at());
            }
        })
    }

    fn poll_replica(&mut self, index: usize) -> Result<(), Broken> {
        let replica = &mut self.replicas[index];
        replica.poll(&mut self.world)?;
        if self.world.random.once_in(16) { replica.check_peers(&self.world) } else { Ok(()) }
    }

    fn poll_other(&mut self, index: usize) {
        let node = &mut self.others[index];
        node.poll();
        node.schedule();
        if node.is_stopped() {
            self.others.remove(index);
        }
    }

    /// Restarts processes, completes hand-offs, and lets the replicas apply entries that they have received.
    pub(super) fn tick(&mut self, now: u64) {
        for index in 0..self.replicas.len() {
            let id = ProcessId(self.last_process + 1);
            let (replica, world) = (&mut self.replicas[index], &mut self.world);
            let host = replica.host();
            // Like a supervisor, wait for the previous process to exit.
            let is_vacant = replica.node.is_none() && self.others.iter().all(|other| other.host != host);
            if is_vacant && replica.restart_at <= now {
                world.network.lock().note(format_args!("{host:?} starts with {} entries", replica.applied));
                let options = replica.prepare_start(world);
                let config = replica.config(&world.plan);
                replica.set_node(Node::start(&world.network, (id, host), config, options), world);
                self.last_process = id.0;
            } else if let Some(mut old) = replica.node.take_if(|node| node.is_exported(now)) {
                let options = replica.prepare_start(world);
                let config = replica.config(&world.plan);
                replica.set_node(old.transfer(id, config, options, &mut world.random), world);
                self.last_process = id.0;
                self.others.push(old);
            }
            replica.set_first_roster(world);
            let is_idle = replica.node.as_ref().is_some_and(|node| node.thread.busy_until <= now);
            if is_idle {
                replica.advance_log(world);
            }
        }
        // A leader that has forgotten the commit index needs a majority to establish it again.
        let log = &self.world.log;
        if self.leader().is_some_and(|leader| leader.received < log.len() && leader.has_majority(log)) {
            self.update_leader();
        }
    }

    /// Starts a process that has no embedder.
    pub(super) fn start_other(&mut self, host: HostId, config: Config, options: NodeOptions) {
        self.last_process += 1;
        let place = (ProcessId(self.last_process), host);
        self.others.push(Node::start(&self.world.network, place, config, options));
    }

    /// Kills every process at `host`. Sometimes the whole machine stops responding.
    pub(super) fn crash(&mut self, host: HostId) {
        let silently = self.world.random.once_in(3);
        let replica = self.replicas.iter_mut().find(|replica| replica.host() == host);
        let own = replica.and_then(|replica| replica.node.take());
        for node in self.others.extract_if(.., |node| node.host == host).chain(own) {
            let mut state = self.world.network.lock();
            state.down_hosts.extend(silently.then_some(host));
            state.kill(node.id, silently);
        }
    }

    pub(super) fn shut_down(&mut self, index: usize) {
        if let Some(mut node) = self.replicas[index].node.take_if(|node| !node.is_handing_off()) {
            node.handle.shutdown();
            node.schedule();
            self.others.push(node);
        }
    }

    /// Stops a replica for good.
    pub(super) fn switch_off(&mut self, index: usize) {
        let host = self.replicas[index].host();
        self.world.network.lock().note(format_args!("{host:?} is switched off"));
        self.crash(host);
        self.replicas.remove(index);
    }

    /// Kills all members, which keep their logs but forget how much of them is committed.
    ///
    /// While a wiped replica gets the log again, the leader keeps its commit index. That replica's copy is
    /// gone, so the others might not be a majority that could establish the index again.
    pub(super) fn restart_all(&mut self) {
        let has_wiped = self.members().any(|replica| replica.replay.is_some());
        for index in 0..self.replicas.len() {
            if self.replicas[index].is_member(&self.world.log) {
                self.crash(self.replicas[index].host());
                if !(has_wiped && self.replicas[index].is_leader(&self.world.log)) {
                    self.replicas[index].forget_commits(&mut self.world);
                }
            }
        }
    }

    fn leader(&self) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.is_leader(&self.world.log))
    }

    /// Returns whether the leader reaches a majority of the voters that would remain without `id`.
    pub(super) fn can_spare(&self, id: ReplicaId) -> bool {
        let mut voters = voters_of(self.world.log.latest());
        voters.retain(|&voter| voter != id);
        self.leader().is_some_and(|leader| is_majority(&leader.reachable(), &voters))
    }

    /// Returns whether the log can take an entry.
    pub(super) fn can_commit(&self) -> bool {
        let World { log, plan, .. } = &self.world;
        let is_needed = |replica: &&Replica| replica.is_leader(log) || plan.anchor == Some(replica.member.id);
        let is_ready = |replica: &Replica| replica.node.is_some() && replica.applied == log.len();
        self.replicas.iter().filter(is_needed).all(is_ready)
            && self.leader().is_some_and(|leader| leader.has_majority(log))
    }

    /// Commits a roster in which `id` has this `entry`, or none.
    ///
    /// The voters that the leader reaches store it first, which I-10 relies on. The leader applies it at
    /// once.
    pub(super) fn commit(&mut self, id: ReplicaId, entry: Option<Member>) {
        let voters = voters_of(self.world.log.latest());
        let mut storing = self.leader().unwrap().reachable();
        storing.retain(|id| voters.contains(id));
        assert!(is_majority(&storing, &voters), "only {storing:?} of {voters:?} store an entry");
        let log = &self.world.log;
        let is_storing =
            |replica: &&mut Replica| replica.is_member(log) && storing.contains(&replica.member.id);
        let followers: Vec<_> = self.replicas.iter_mut().filter(is_storing).collect();

        let World { log, network, .. } = &mut self.world;
        network.lock().note(format_args!("roster {}: replica {id} is {entry:?}", log.len()));
        let is_removal = entry.is_none();
        log.commit(id, entry);
        for follower in followers {
            follower.store(self.world.log.len(), &mut self.world);
        }
        if self.world.random.once_in(if is_removal { 2 } else { 12 }) {
            self.world.count("followers learn of a commit late");
            let apply_at = self.world.now() + LATE_COMMIT;
            self.replicas.iter_mut().for_each(|replica| replica.apply_at = apply_at);
        }
        self.update_leader();
    }

    /// Lets the leader apply and send the whole log.
    pub(super) fn update_leader(&mut self) {
        let leader = self.replicas.iter_mut().find(|replica| replica.is_leader(&self.world.log)).unwrap();
        leader.apply(self.world.log.len(), &mut self.world);
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.is_member(&self.world.log))
    }

    /// Returns a random member that answers introductions.
    pub(super) fn draw_contact(&mut self) -> Member {
        let answering = self.members().filter(|replica| !replica.is_silent(&self.world.plan));
        let mut members: Vec<_> = answering.map(|replica| replica.member.clone()).collect();
        members.swap_remove(self.world.random.below(members.len()))
    }

    /// Checks that each member has the whole log, and a link on every lane to every other.
    pub(super) fn check_linked(&self) -> Result<(), Broken> {
        let log = &self.world.log;
        let nodes = || self.members().filter_map(|replica| replica.node.as_ref());
        let ends: Vec<_> = nodes().flat_map(Node::links).map(|(_, end)| end).collect();
        let expected = (log.latest().members().len() - 1) * usize::from(self.world.plan.lanes);
        for replica in self.members() {
            let (host, applied) = (replica.host(), replica.applied);
            let Some(node) = replica.node.as_ref().filter(|node| !node.is_handing_off()) else {
                return Err(broken!(Termination, "{host:?} is not running"));
            };
            let mut links = node.links();
            links.retain(|(_, end)| ends.contains(&end.peer()));
            if applied < log.len() || links.len() != expected {
                let peers: Vec<_> = links.iter().map(|(peer, _)| peer.0).collect();
                return Err(broken!(
                    Healing,
                    "{host:?} has {applied} of {} entries, and links to {peers:?}",
                    log.len()
                ));
            }
            Replay::check_ended(node)?;
        }
        Ok(())
    }
}
