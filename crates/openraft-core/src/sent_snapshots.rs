//! [`SentSnapshots`]: notices a follower that gets one snapshot after another.
//!
//! openraft purges its log while it sends a snapshot. If it purges the entries that follow that snapshot, the
//! follower needs the next one, and may never catch up. Only the server can keep those entries.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::undecodable::Follower;

/// How soon after one snapshot the next must begin to count as a repetition. openraft begins it at once, but
/// the state machine has to open it first.
const REPETITION_GAP_MAX: Duration = Duration::from_secs(5);

/// When each follower has last installed a snapshot from this node. openraft may use a new client for each.
#[derive(Default)]
pub(crate) struct SentSnapshots(Mutex<BTreeMap<Follower, Instant>>);

impl SentSnapshots {
    pub(crate) fn note_installed(&self, follower: Follower) {
        let mut times = self.times();
        times.retain(|_, time| time.elapsed() < REPETITION_GAP_MAX);
        times.insert(follower, Instant::now());
    }

    pub(crate) fn has_just_installed(&self, follower: Follower) -> bool {
        self.times().get(&follower).is_some_and(|time| time.elapsed() < REPETITION_GAP_MAX)
    }

    fn times(&self) -> MutexGuard<'_, BTreeMap<Follower, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
