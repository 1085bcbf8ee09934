//! [`Clients`]: introductions from machines that are no members, with and without a key.

use std::io::IoSlice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{HEADER_SIZE, ReplicaId, Status};
use replink_sim::internals::hooks::Hooks;
use replink_sim::internals::network::{EndId, HostId, address_of};
use replink_transport::Endpoint;
use replink_transport::codec::InboundError;
use replink_transport::config::NodeConfig;
use replink_transport::internals::membership::{CallError, Caller, Joiner, Reply, Request};
use replink_transport::membership::{CommittedRoster, Member};
use replink_transport::mesh::Role;
use replink_transport::node::NodeOptions;

use super::call::Call;
use super::cluster::Cluster;
use super::log::host_of;
use super::plan::{KEY_HOLDER, KEYLESS, OUTSIDER, PHANTOM, ROTATION_STEPS, builder};
use super::replica::{Replica, World};
use crate::defects::Defect;
use crate::rules::{Broken, Rule, broken};

/// The time between two introductions of a flood.
const FLOOD_INTERVAL: Duration = Duration::from_millis(40);

/// The step of key rotations that no run reaches.
const UNKNOWN_KEY: u32 = 99 * ROTATION_STEPS;

/// Introductions from one client to one member.
#[derive(Debug)]
struct Flood {
    host: HostId,
    endpoint: Endpoint,
    target: Member,
    requests: Vec<Request>,
    next_at: Instant,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    floods: Vec<Flood>,
    calls: Vec<(HostId, Call)>,
}

impl Clients {
    /// Starts a flood from a client whose key is wrong, or one that `key_step` has retired.
    pub(super) fn flood_without_key(
        &mut self,
        cluster: &mut Cluster,
        key_step: u32,
        period: (Instant, Instant),
    ) {
        let (target, world) = (cluster.draw_contact(), &mut cluster.world);
        let step = match key_step {
            _ if world.plan.has(Defect::ClientHasKey) => key_step,
            // Replicas may be one step behind.
            _ if key_step > ROTATION_STEPS && world.random.once_in(2) => 0,
            _ => UNKNOWN_KEY,
        };
        let requests = vec![Request::Roster(CommittedRoster::default()), join(KEYLESS)];
        self.floods.push(Flood::new(world, (KEYLESS, OUTSIDER, step), target, requests, period));
    }

    /// Starts a flood from a key holder. It forges rosters only if `is_settled`, or where it must not
    /// succeed.
    pub(super) fn flood_with_key(
        &mut self,
        cluster: &mut Cluster,
        target: Member,
        (key_step, is_settled): (u32, bool),
        period: (Instant, Instant),
    ) {
        let latest = cluster.world.log.latest().clone();
        let mut requests = vec![Request::Roster(latest.clone()), join(KEY_HOLDER)];
        let forged = |extra: Member| {
            let others = latest.members().iter().filter(|member| member.id != extra.id).cloned();
            Request::Roster(CommittedRoster::new(latest.version() + 1, others.chain([extra.clone()])))
        };
        let mut id = target.id;
        if cluster.world.plan.in_pairs {
            id = compromise(cluster, target.id, is_settled);
            requests.push(forged(Member::new(id, address_of(KEY_HOLDER), Role::Voter, 0)));
            if !cluster.world.plan.has(Defect::VoterSecretsLeak) {
                requests.push(Request::Roster(CommittedRoster::new(u64::MAX, latest.nodes().split_off(1))));
            }
        } else if is_settled {
            // The phantom dials the members if its id is the lowest, and they dial it otherwise.
            let phantom = ReplicaId(cluster.world.random.pick(&[0, 200]));
            let entry = Member::new(phantom, address_of(PHANTOM), Role::Voter, 0);
            requests.push(forged(entry.clone()));
            let nodes: Vec<NodeConfig> = latest.nodes().into_iter().chain([entry.into()]).collect();
            cluster.start_other(
                PHANTOM,
                builder(&nodes).enabled(false).build().unwrap(),
                NodeOptions::new(phantom),
            );
        }
        self.floods.push(Flood::new(
            &mut cluster.world,
            (KEY_HOLDER, id, key_step),
            target,
            requests,
            period,
        ));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.floods.is_empty() && self.calls.is_empty()
    }

    pub(super) fn advance(&mut self, world: &mut World, now: Instant) -> Result<(), Broken> {
        self.floods.retain(|flood| now < flood.until);
        for flood in self.floods.iter_mut().filter(|flood| flood.next_at <= now) {
            flood.next_at = now + FLOOD_INTERVAL;
            self.calls.push((flood.host, flood.call(world, now)));
        }
        let World { network, random, .. } = world;
        for (host, call) in self.calls.extract_if(.., |(_, call)| call.advance(network, random, now)) {
            match call.finish(network) {
                Ok((_, reply)) if host == KEYLESS => {
                    return Err(broken!(KeylessClients, "a client without the key got {reply:?}"));
                }
                Ok((_, Reply::Joined(id, _))) => {
                    return Err(broken!(Forgery, "a refused client got the id {id}"));
                }
                Err(CallError::Inbound(InboundError::LateReject(reject)))
                    if reject.status == Status::BUSY =>
                {
                    network.lock().trace.count("the quota of introductions is full");
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the id whose pair secrets the key holder gets. A stale replica trusts a removed voter, so those
/// count only if `is_settled`.
fn compromise(cluster: &mut Cluster, target: ReplicaId, is_settled: bool) -> ReplicaId {
    let World { log, plan, .. } = &cluster.world;
    if plan.has(Defect::VoterSecretsLeak) && log.leader != target {
        return log.leader;
    }
    let mut removed =
        (1..OUTSIDER.0).map(ReplicaId).filter(|&id| log.has_used(id) && log.latest().get(id).is_none());
    if let Some(id) = removed.next().filter(|_| is_settled) {
        cluster.world.count("a removed replica forges a roster");
        return id;
    }
    let is_standby = |replica: &&mut Replica| {
        replica.member.id != target
            && log.entry_of(&replica.member).is_some_and(|entry| entry.role == Role::Standby)
    };
    let Some(standby) = cluster.replicas.iter_mut().find(is_standby) else { return OUTSIDER };
    cluster.world.count("a standby forges a roster");
    standby.is_compromised = true;
    standby.member.id
}

fn join(host: HostId) -> Request {
    Request::Join { address: address_of(host).into(), data: Bytes::new() }
}

impl Flood {
    fn new(
        world: &mut World,
        (host, id, key_step): (HostId, ReplicaId, u32),
        target: Member,
        requests: Vec<Request>,
        (next_at, until): (Instant, Instant),
    ) -> Self {
        let config = world.plan.config(id, key_step, &[NodeConfig::new(id, address_of(host), Role::Standby)]);
        let endpoint = Joiner::endpoint_of(&config, world.random.number() | 1).unwrap();
        Self { host, endpoint, target, requests, next_at, until }
    }

    fn call(&self, world: &mut World, now: Instant) -> Call {
        let request = &self.requests[world.random.below(self.requests.len())];
        let addresses = vec![address_of(host_of(&self.target.address))];
        let timeout = Duration::from_secs(3);
        let caller =
            Caller::new(&self.endpoint, self.target.id, addresses, request, timeout, now + timeout, now);
        let call = Call::new(caller, self.host);
        // After the Hello and the Finish, it holds a place in the quota.
        if world.random.once_in(2) { call.stalling_after(2 * HEADER_SIZE + 10) } else { call }
    }
}

/// Reads everything that the nodes write, and panics at an address. Only a roster or a join has one.
#[derive(Debug)]
pub(super) struct Eavesdropper;

impl Hooks for Eavesdropper {
    fn observe_write(&mut self, end: EndId, slices: &[IoSlice<'_>], _: usize) {
        let has_address = slices.iter().any(|slice| slice.windows(7).any(|text| text == b"10.0.0."));
        assert!(!has_address, "{}: {end:?} carries an address in the clear", Rule::KeylessClients);
    }
}
