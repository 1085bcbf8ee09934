//! The state of a key rotation, which takes two rounds with one replica at a time.

use std::cmp::Reverse;

use replink_frame::ReplicaId;
use replink_transport::mesh::RETIRE_SPREAD;

use super::cluster::Cluster;
use super::defects::Defect;
use super::faults::ROTATION_GAP;
use super::network::{HostId, MILLISECOND, SECOND};
use super::plan::REPLICAS;
use replink_tests::random::Random;

/// Longer than an acceptor waits for its dialer to renew a link with a retired key.
const ACCEPTOR_LEAD: u64 = (2 * RETIRE_SPREAD.as_secs() + 1) * SECOND;

/// The progress of a rotation.
#[derive(Debug)]
pub(super) struct Rotation {
    /// The order of the replicas in both rounds.
    order: Vec<HostId>,
    done: usize,
    /// Whether acceptors drop the old key long before their dialers, so that it is the acceptor that closes each link.
    acceptors_first: bool,
    pub(super) next_at: u64,
}

impl Cluster {
    /// Starts a rotation unless one, or a migration, is running. The first round offers the new key and still
    /// accepts the old one, and the second drops the old one.
    pub(super) fn begin_rotation(&mut self) {
        if self.rotation.is_none() && self.migration.is_none() {
            self.start_rotation(false);
        }
    }

    /// Starts a rotation. See [`Rotation::acceptors_first`].
    pub(super) fn start_rotation(&mut self, acceptors_first: bool) {
        let mut order = two_rounds(&mut self.random);
        if acceptors_first {
            order[usize::from(REPLICAS)..].sort_unstable_by_key(|host| Reverse(host.0)); // H-1
        }
        self.ledger.new_rotation();
        self.key += 1;
        self.network.lock().trace.count("rotation begins");
        self.rotation = Some(Rotation { order, done: 0, acceptors_first, next_at: self.now() });
    }

    /// Performs the next step of the rotation.
    pub(super) fn rotate(&mut self) {
        let key = self.key;
        let Some(rotation) = &mut self.rotation else { return };
        let Some(&host) = rotation.order.get(rotation.done) else {
            self.rotation = None;
            return;
        };
        let offers_new = rotation.done >= usize::from(REPLICAS);
        rotation.done += 1;
        let wait = match rotation.done {
            step if step == usize::from(REPLICAS) || step == rotation.order.len() => ROTATION_GAP,
            _ if offers_new && rotation.acceptors_first => ACCEPTOR_LEAD,
            _ => self.random.between(0, 700) as u64 * MILLISECOND,
        };
        let mut state = self.network.lock();
        rotation.next_at = state.now() + wait;
        let step = if offers_new { "drops the old key" } else { "offers the new key" };
        state.note(format_args!("rotation: {host:?} {step}"));
        state.trace.count(if offers_new { "old key dropped" } else { "new key offered" });
        drop(state);
        let settings = &mut self.replica(host).settings;
        settings.accepts = if offers_new { None } else { Some(settings.offers) };
        settings.offers = key;
        if offers_new {
            self.ledger.causes.key_dropped.insert(ReplicaId(host.0));
        }
        if !(offers_new && self.network.lock().has(Defect::OldKeyStays)) {
            self.reload(host);
        }
    }
}

/// Returns every replica twice, in a random order each time.
pub(super) fn two_rounds(random: &mut Random) -> Vec<HostId> {
    let mut order = Vec::new();
    for _ in 0..2 {
        let first = random.below(REPLICAS.into());
        let steps = if random.once_in(2) { 1 } else { usize::from(REPLICAS) - 1 };
        let host = |index| HostId(u8::try_from((first + index * steps) % usize::from(REPLICAS)).unwrap());
        order.extend((0..usize::from(REPLICAS)).map(host));
    }
    order
}
