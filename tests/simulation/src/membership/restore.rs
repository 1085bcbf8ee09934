//! [`Restore`]: the whole cluster goes back in time, and one process of the discarded history keeps running.

use replink_frame::ReplicaId;
use replink_sim::internals::network::{HostId, MILLISECOND, address_of};
use replink_transport::membership::{CommittedRoster, HistoryId, Member};
use replink_transport::mesh::Role;
use replink_transport::node::NodeOptions;

use super::cluster::Cluster;
use super::log::Log;
use super::node::Node;
use super::plan::OUTSIDER;
use super::replay::Replay;
use crate::defects::Defect;
use crate::faults::record;
use crate::rules::{Broken, Rule};

/// The machine of the leftover process.
pub(super) const LEFTOVER: HostId = HostId(103);

/// What the operator puts on the members' disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// The backup as it is, with the history that the leftover has too.
    PlainCopy,
    /// The backup, with a new history.
    Deliberate,
    /// Nothing. The members found a cluster with the same name and key.
    Founding,
}

#[derive(Debug)]
pub(super) struct Restore {
    /// The id of the leftover, which has joined after the backup.
    leftover: ReplicaId,
    kind: Kind,
}

impl Restore {
    /// Takes the present log as the backup, and restarts all members next to a leftover from its future.
    ///
    /// Every replica must be a member that has applied the whole log. Returns `None` if no id is free.
    pub(super) fn begin(cluster: &mut Cluster, key_step: u32) -> Option<Self> {
        let world = &mut cluster.world;
        let leftover = (1..OUTSIDER.0).map(ReplicaId).find(|&id| !world.log.has_used(id))?;
        let kinds = [Kind::PlainCopy, Kind::PlainCopy, Kind::Deliberate, Kind::Founding];
        let kind = if world.plan.history.is_some() { world.random.pick(&kinds) } else { Kind::PlainCopy };
        let restore = Self { leftover, kind };
        for index in 0..cluster.replicas.len() {
            cluster.crash(cluster.replicas[index].host());
        }
        // Voters can confirm only a roster that was committed, and the founders' was not.
        let log = &mut cluster.world.log;
        log.commit(log.leader, log.latest().get(log.leader).cloned());

        let has_removal = cluster.world.random.once_in(2);
        restore.start_leftover(cluster, key_step, has_removal);
        restore.replace_disks(cluster);
        // A minority that is alone with the leftover believes it. It recovers, unless it has reported its own
        // removal.
        if kind != Kind::PlainCopy || !has_removal {
            for replica in &mut cluster.replicas {
                replica.restart_at =
                    cluster.world.now() + cluster.world.random.pick(&[0, 2_500]) * MILLISECOND;
            }
        }
        Some(restore)
    }

    fn start_leftover(&self, cluster: &mut Cluster, key_step: u32, has_removal: bool) {
        let world = &mut cluster.world;
        let backup = world.log.latest();
        let role = world.random.pick(&[Role::Voter, Role::Standby]);
        let own = Member::new(self.leftover, address_of(LEFTOVER), role, backup.version() + 1);
        let mut members = backup.members().to_vec();
        members.push(own);
        let file = CommittedRoster::new(0, members.clone()).nodes();
        if has_removal && backup.members().len() > 1 {
            let removed = backup
                .members()
                .iter()
                .filter(|member| member.id != world.log.leader)
                .map(|member| member.id);
            let removed = world.random.pick(&removed.collect::<Vec<_>>());
            world.count("a leftover's roster lacks a member");
            members.retain(|member| member.id != removed);
        }
        let roster = CommittedRoster::new(backup.version() + 2, members).with_history(backup.history());
        let config = world.plan.config(self.leftover, key_step, &file);
        cluster.start_other(LEFTOVER, config, NodeOptions::new(self.leftover).joined_in(roster));
    }

    fn replace_disks(&self, cluster: &mut Cluster) {
        let world = &mut cluster.world;
        let history =
            if world.plan.has(Defect::HistoryKept) { world.plan.history } else { HistoryId::new(2) };
        match self.kind {
            Kind::PlainCopy => record(&world.network, "all replicas are restored as plain copies"),
            Kind::Deliberate => {
                record(&world.network, "all replicas are restored with a new history");
                world.log.rename(history);
            }
            Kind::Founding => {
                record(&world.network, "the cluster is founded again");
                world.log = Log::new(world.log.latest().nodes(), world.log.leader, history);
            }
        }
        world.restore_rule = Some(self.rule());
        for replica in &mut cluster.replicas {
            if self.kind == Kind::Founding {
                replica.member.joined = 0;
                replica.joined_in = None;
            }
            replica.reset_log(world.log.len());
            if self.kind == Kind::Deliberate && !replica.is_leader(&world.log) && world.random.once_in(2) {
                world.count("a joiner replays an earlier history");
                replica.joined_in = Some(world.log.latest().clone());
                replica.reset_log(world.random.below(world.log.len()));
                replica.replay = Some(Replay { until: world.log.len(), offered: 0, is_wiped: false });
            }
        }
    }

    fn rule(&self) -> Rule {
        if self.kind == Kind::PlainCopy { Rule::Leftovers } else { Rule::Histories }
    }

    /// Checks that the members keep nothing of the leftover's roster and report it. If they have a history of
    /// their own, the leftover must report them too.
    pub(super) fn check(&self, cluster: &Cluster) -> Result<(), Broken> {
        let rule = self.rule();
        let stats_of = |node: &Node| node.handle.stats().membership;
        let leftover = cluster.others.iter().find(|node| node.host == LEFTOVER).and_then(stats_of).unwrap();
        for replica in &cluster.replicas {
            let host = replica.host();
            let Some(stats) = replica.node.as_ref().and_then(stats_of) else {
                return Err(format!("{rule}: {host:?} has not started"));
            };
            if stats.learned_version.is_some() {
                return Err(format!("{rule}: {host:?} keeps the leftover's roster"));
            }
            // The leftover stops asking a member that only its file has, once it has a majority.
            if leftover.roster.get(replica.member.id).is_none() {
                continue;
            }
            if !stats.other_history.contains(&self.leftover) {
                return Err(format!("{rule}: {host:?} does not report the leftover"));
            }
            if self.kind != Kind::PlainCopy && !leftover.other_history.contains(&replica.member.id) {
                return Err(format!("{rule}: the leftover does not report {host:?}"));
            }
        }
        Ok(())
    }
}
