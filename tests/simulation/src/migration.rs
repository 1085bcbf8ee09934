//! The state of a migration from no authentication to a first key (H-12). Each replica restarts with the key
//! and accepts both kinds of peer. Once all have restarted, each reloads to require the key.

use std::mem;

use replink_frame::ReplicaId;

use super::cluster::Cluster;
use super::intruder::Intruder;
use super::network::{HostId, MILLISECOND};
use super::plan::{REPLICAS, Stage};
use super::process::Process;
use super::rotation::two_rounds;
use replink_tests::random::Random;

/// The progress of a migration.
#[derive(Debug)]
pub(super) struct Migration {
    /// The order of the replicas in both rounds.
    order: Vec<HostId>,
    done: usize,
    pub(super) next_at: u64,
    /// Whether the key has yet to be rotated while all replicas are migrating.
    rotation_pending: bool,
    /// Present during that rotation.
    pub(super) intruder: Option<Intruder>,
}

impl Migration {
    pub(super) fn new(random: &mut Random) -> Self {
        Self {
            order: two_rounds(random),
            done: 0,
            next_at: 0,
            rotation_pending: random.once_in(2),
            intruder: None,
        }
    }
}

impl Cluster {
    /// Performs the next step of the migration.
    pub(super) fn migrate(&mut self) {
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
        // Half of the migrations pause here for a key rotation, whose graceful closes an intruder tries to exploit.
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
    pub(super) fn is_open(&self) -> bool {
        let mut live = self.replicas.iter().flat_map(|replica| &replica.process);
        self.migration.is_some() || live.any(|process| process.stage != Stage::Closed)
    }
}
