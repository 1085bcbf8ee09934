//! [`Joining`]: a new machine that asks for an id until it has stored one.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_sim::internals::network::{HostId, address_of};
use replink_transport::config::{Address, NodeConfig};
use replink_transport::internals::membership::Joiner;
use replink_transport::membership::{Join, JoinError, Joined, Member};
use replink_transport::mesh::Role;

use super::call::Call;
use super::cluster::Cluster;
use super::replica::Replica;
use crate::defects::Defect;
use crate::rules::{Broken, broken};

#[derive(Debug)]
pub(super) struct Joining {
    pub(super) host: HostId,
    /// The id of its pair file. With a shared key it has no meaning.
    pub(super) id: ReplicaId,
    /// `None` while its process is down.
    joiner: Option<Joiner>,
    call: Option<Call>,
    retry_at: Option<Instant>,
    /// The result of a join that it did not store, because it crashed.
    forgotten: Option<Member>,
}

impl Joining {
    pub(super) fn new(host: HostId, id: ReplicaId) -> Self {
        Self { host, id, joiner: None, call: None, retry_at: None, forgotten: None }
    }

    /// Kills the process. The next one starts over.
    pub(super) fn crash(&mut self, cluster: &Cluster) {
        self.joiner = None;
        if let Some(call) = self.call.take() {
            cluster.world.count("a join is interrupted");
            let _ = call.finish(&cluster.world.network);
        }
    }

    /// Continues the join. Returns the replica once it has stored its identity.
    pub(super) fn advance(
        &mut self,
        cluster: &mut Cluster,
        key_step: u32,
        now: Instant,
    ) -> Result<Option<Replica>, Broken> {
        let mut joiner = self.joiner.take().unwrap_or_else(|| self.start(cluster, key_step, now));
        let world = &mut cluster.world;
        if self.call.is_none() && self.retry_at <= Some(now) {
            let &Address::Ip(address) = joiner.address() else { unreachable!("rosters have no names") };
            self.call = Some(Call::new(joiner.call(vec![address], now), self.host));
        }
        if let Some(call) = self.call.take_if(|call| call.advance(&world.network, &mut world.random, now)) {
            match joiner.handle(call.finish(&world.network), now, world.random.number()) {
                ControlFlow::Continue(wait) => self.retry_at = Some(now + wait),
                ControlFlow::Break(Ok(result)) => return self.store(result, cluster, key_step),
                ControlFlow::Break(Err(JoinError::TimedOut(_))) => return Ok(None),
                ControlFlow::Break(Err(error)) => return Err(broken!(Joins, "{:?}: {error}", self.host)),
            }
        }
        self.joiner = Some(joiner);
        Ok(None)
    }

    fn start(&self, cluster: &mut Cluster, key_step: u32, now: Instant) -> Joiner {
        let (contact, world) = (cluster.draw_contact(), &mut cluster.world);
        world.network.lock().down_hosts.retain(|&down| down != self.host);
        let mut address = address_of(self.host);
        if self.forgotten.is_some() && world.plan.has(Defect::JoinerChangesPort) {
            address.set_port(1);
        }
        let config =
            world.plan.config(self.id, key_step, &[NodeConfig::new(self.id, address, Role::Standby)]);
        let join = Join::new(address, contact.address).timeout(Duration::from_secs(4));
        let join = if world.plan.in_pairs { join.member_id(contact.id) } else { join };
        Joiner::new(&config, join, world.random.number() | 1, now).unwrap()
    }

    fn store(
        &mut self,
        joined: Joined,
        cluster: &mut Cluster,
        key_step: u32,
    ) -> Result<Option<Replica>, Broken> {
        let (Joined { member, roster, .. }, world) = (joined, &mut cluster.world);
        if !world.log.contains(&roster)
            || !world.log.members_at(self.host).eq([&member])
            || self.forgotten.as_ref().is_some_and(|first| *first != member)
        {
            return Err(broken!(Joins, "{:?} got {member:?}, after {:?}", self.host, self.forgotten));
        }
        if self.forgotten.is_none() && world.random.once_in(4) {
            world.count("a joiner forgets its id");
            self.forgotten = Some(member);
            return Ok(None);
        }
        // With pair secrets it learns only from the voters in its file.
        let file = if world.plan.in_pairs || world.random.once_in(3) { roster.nodes() } else { Vec::new() };
        let mut replica = Replica::new(member, file, key_step);
        replica.joined_in = Some(roster);
        Ok(Some(replica))
    }
}
