//! The state of a migration from no authentication to a first key (H-12). Each replica restarts with the key
//! and accepts both kinds of peer. Once all have restarted, each reloads to require the key.

use replink_sim::Random;
use replink_sim::internals::network::HostId;

use super::intruder::Intruder;
use super::rotation::two_rounds;

/// The progress of a migration.
#[derive(Debug)]
pub(super) struct Migration {
    /// The order of the replicas in both rounds.
    pub(super) order: Vec<HostId>,
    pub(super) done: usize,
    pub(super) next_at: u64,
    /// Whether the key has yet to be rotated while all replicas are migrating.
    pub(super) rotation_pending: bool,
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
