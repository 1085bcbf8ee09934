//! [`Operator`]: changes the membership and the keys.

use std::time::Instant;

use replink_frame::ReplicaId;
use replink_sim::internals::network::{HostId, MILLISECOND, SECOND, address_of};
use replink_transport::config::NodeConfig;
use replink_transport::membership::Member;
use replink_transport::mesh::Role;

use super::cluster::Cluster;
use super::joining::Joining;
use super::log::{is_majority, voters_of};
use super::plan::{OUTSIDER, ROTATION_STEPS};
use super::replay::Replay;
use super::replica::{Replica, World};
use crate::defects::Defect;
use crate::faults::record;
use crate::rules::Broken;

/// The most members, including those that are joining.
const MEMBERS_MAX: usize = 5;

#[derive(Debug)]
pub(super) struct Operator {
    pub(super) joinings: Vec<Joining>,
    /// The step of key rotations that the replicas are taking. None is more than one behind.
    pub(super) key_step: u32,
    /// The highest machine and the highest id of a pair file so far.
    last_host: u8,
    last_id: u8,
    /// The machines that were switched off or left. Stale rosters still have their addresses.
    vacant: Vec<HostId>,
}

impl Operator {
    pub(super) fn new(founders: u8) -> Self {
        Self { joinings: Vec::new(), key_step: 0, last_host: founders, last_id: founders, vacant: Vec::new() }
    }

    fn take_host(&mut self, world: &mut World) -> HostId {
        if !self.vacant.is_empty() && world.random.once_in(2) {
            world.count("an address is reused");
            return self.vacant.remove(0);
        }
        self.last_host += 1;
        HostId(self.last_host)
    }

    pub(super) fn add(&mut self, cluster: &mut Cluster) {
        let has_id = !cluster.world.plan.in_pairs || self.last_id + 1 < OUTSIDER.0;
        if has_id && cluster.members().count() + self.joinings.len() < MEMBERS_MAX {
            self.last_id += 1;
            let host = self.take_host(&mut cluster.world);
            cluster.world.network.lock().note(format_args!("{host:?} begins to join"));
            self.joinings.push(Joining::new(host, ReplicaId(self.last_id)));
        }
    }

    /// Removes the replica at `index` from the log. It may keep running.
    pub(super) fn remove(&mut self, cluster: &mut Cluster, index: usize) {
        let (replica, world) = (&cluster.replicas[index], &cluster.world);
        // A replica that answers no introductions may never be told.
        let is_deaf = replica.is_silent(&world.plan) || world.plan.has(Defect::EmptyLogUnannounced);
        let id = replica.member.id;
        let is_needed = id == world.log.leader || world.plan.anchor == Some(id);
        if replica.is_member(&world.log) && !is_needed && cluster.can_commit() && cluster.can_spare(id) {
            record(&world.network, "a member is removed");
            cluster.commit(id, None);
            if is_deaf || cluster.world.random.once_in(3) {
                self.switch_off(cluster, index);
            }
        }
    }

    /// Moves the replica at `index` to another machine, with its disk.
    pub(super) fn relocate(&mut self, cluster: &mut Cluster, index: usize) {
        let (replica, world) = (&cluster.replicas[index], &cluster.world);
        let entry = world
            .log
            .entry_of(&replica.member)
            .filter(|_| !replica.is_fixed(&world.plan) && cluster.can_commit());
        let (Some(mut entry), old) = (entry.cloned(), replica.host()) else { return };
        record(&world.network, "a member moves");
        entry.address = address_of(self.take_host(&mut cluster.world)).into();
        // The majority that stores the move may need the replica itself.
        cluster.commit(entry.id, Some(entry.clone()));
        cluster.crash(old);
        self.vacant.push(old);
        cluster.replicas[index].member.address = entry.address;
    }

    /// Wipes the log of the member at `index`, or restores it from a backup. Its embedder does not know.
    ///
    /// Consensus tolerates that in a minority. So every other replica must be a member that has the whole
    /// log.
    pub(super) fn roll_back(cluster: &mut Cluster, index: usize) {
        let Cluster { replicas, world, .. } = cluster;
        let is_current =
            |replica: &Replica| replica.is_member(&world.log) && replica.applied == world.log.len();
        let replica = &replicas[index];
        if !replicas.iter().all(is_current) || replica.is_leader(&world.log) || replica.is_fixed(&world.plan)
        {
            return;
        }
        let voters = voters_of(world.log.latest());
        let others: Vec<_> = voters.iter().copied().filter(|&id| id != replica.member.id).collect();
        if !is_majority(&others, &voters) {
            return;
        }
        let empty = replica.empty_log_len();
        let backup = empty.max(world.random.below(replica.applied));
        let count = world.random.pick(&[empty, backup]);
        if is_majority(&[replica.member.id], &voters_of(&world.log.after(count))) {
            return;
        }
        record(&world.network, if count == empty { "a disk is wiped" } else { "one replica is restored" });
        let host = replica.host();
        cluster.crash(host);
        cluster.replicas[index].reset_log(count);
    }

    /// Wipes the log of the member at `index`, whose embedder then says that it is catching up.
    ///
    /// Such replicas may be a majority of an old roster, alone or together. They rely on a leader that knows
    /// the whole log to be committed, because they may also be too many for it to establish that again.
    pub(super) fn wipe(cluster: &mut Cluster, index: usize) {
        if !cluster.can_commit() {
            return;
        }
        let Cluster { replicas, world, .. } = cluster;
        let replica = &replicas[index];
        let empty = replica.empty_log_len();
        let is_needed = replica.is_leader(&world.log) || replica.is_fixed(&world.plan);
        if is_needed || !replica.is_member(&world.log) || world.log.len() == empty {
            return;
        }
        record(&world.network, "a wiped replica replays the log");
        if replicas.iter().any(|other| other.replay.is_some() && other.member != replica.member) {
            world.count("two replicas replay together");
        }
        if voters_of(&world.log.after(1)) == [replica.member.id] {
            world.count("a sole founder replays the log");
        }
        let replay = Replay { until: world.log.len(), offered: 0, is_wiped: true };
        let host = replica.host();
        cluster.crash(host);
        cluster.replicas[index].reset_log(empty);
        cluster.replicas[index].replay = Some(replay);
    }

    /// Makes the replica at `index` a voter and the leader, if it has the whole log.
    pub(super) fn elect(cluster: &mut Cluster, index: usize) {
        let (replica, world) = (&cluster.replicas[index], &cluster.world);
        let is_eligible = replica.applied == world.log.len()
            && !replica.is_silent(&world.plan)
            && !replica.is_compromised
            && replica.has_majority(&world.log)
            && cluster.can_commit();
        let Some(mut entry) = world.log.entry_of(&replica.member).filter(|_| is_eligible).cloned() else {
            return;
        };
        world.network.lock().note(format_args!("replica {} leads", entry.id));
        cluster.world.log.leader = entry.id;
        if std::mem::replace(&mut entry.role, Role::Voter) == Role::Standby {
            cluster.world.count("a joiner leads");
            cluster.commit(entry.id, Some(entry));
        } else {
            cluster.update_leader();
        }
    }

    pub(super) fn begin_rotation(&mut self, cluster: &Cluster) {
        if !self.is_rotating(cluster) {
            record(&cluster.world.network, "rotation begins");
            self.key_step += 1;
        }
    }

    pub(super) fn is_rotating(&self, cluster: &Cluster) -> bool {
        !self.key_step.is_multiple_of(ROTATION_STEPS)
            || cluster.replicas.iter().any(|replica| replica.key_step < self.key_step)
    }

    fn switch_off(&mut self, cluster: &mut Cluster, index: usize) {
        self.vacant.push(cluster.replicas[index].host());
        cluster.switch_off(index);
    }

    /// Continues joins, commits and the rotation, and stops replicas that know that they were removed.
    pub(super) fn advance(&mut self, cluster: &mut Cluster, now: Instant) -> Result<(), Broken> {
        for index in (0..self.joinings.len()).rev() {
            if let Some(mut replica) = self.joinings[index].advance(cluster, self.key_step, now)? {
                replica.restart_at =
                    cluster.world.now() + cluster.world.random.pick(&[0, 0, 100 * MILLISECOND, 3 * SECOND]);
                cluster.replicas.push(replica);
                let host = self.joinings.remove(index).host;
                cluster.world.log.proposals.retain(|(_, joiner)| joiner.address != address_of(host).into());
            }
        }
        Self::commit_proposal(cluster);
        self.rotate(cluster);
        // A removed replica that still has the id of a member competes with it for links, so it must stop.
        let index = cluster.world.random.below(50);
        if let Some(replica) = cluster.replicas.get(index).filter(|replica| replica.is_told)
            && (cluster.world.log.latest().get(replica.member.id).is_some()
                || cluster.world.random.once_in(10))
        {
            self.switch_off(cluster, index);
        }
        Ok(())
    }

    fn commit_proposal(cluster: &mut Cluster) {
        let now = cluster.world.now();
        let due = cluster.world.log.proposals.iter().position(|&(at, _)| at <= now);
        let Some(index) = due.filter(|_| cluster.can_commit()) else { return };
        let (_, mut joiner) = cluster.world.log.proposals.remove(index);
        if !cluster.world.log.fits(&joiner) {
            return cluster.update_leader();
        }
        if cluster.world.log.has_used(joiner.id) {
            cluster.world.count("an id is reused");
        }
        joiner.joined = cluster.world.log.len() as u64;
        cluster.commit(joiner.id, Some(joiner));
    }

    fn rotate(&mut self, cluster: &mut Cluster) {
        if !self.is_rotating(cluster) || !cluster.world.random.once_in(20) {
            return;
        }
        let Some(replica) = cluster.replicas.iter_mut().find(|replica| replica.key_step < self.key_step)
        else {
            self.key_step += 1;
            return;
        };
        replica.key_step = self.key_step;
        replica.reload(&cluster.world.plan);
    }

    /// Adds the leader to the file of each removed replica that knows no present address, as the manual asks.
    pub(super) fn add_contacts(cluster: &mut Cluster) {
        let World { log, plan, .. } = &cluster.world;
        let leader: &Member = log.latest().get(log.leader).unwrap();
        let needs_contact =
            |replica: &&mut Replica| !plan.in_pairs && !replica.is_member(log) && !replica.is_told;
        for replica in cluster.replicas.iter_mut().filter(needs_contact) {
            let is_answering = |node: &NodeConfig| {
                // A node never asks the address that the roster has for its own id, even if a member is now
                // there.
                let members = log.latest().members().iter();
                node.id != replica.member.id
                    && members
                        .filter(|member| plan.silent != Some(member.id))
                        .any(|member| member.address == node.address)
            };
            // The members that a stored entry drops do not count. The replica forgets them when it applies
            // that entry.
            let known = log.after(replica.stored).nodes();
            if replica.is_replaying() || !known.iter().any(is_answering) {
                cluster.world.count("a file gets a present address");
                // Any id will do, and the leader's may be this replica's own.
                replica.file = vec![NodeConfig::new(ReplicaId(99), leader.address.clone(), Role::Standby)];
                replica.reload(plan);
            }
        }
    }
}
