//! [`SentSnapshots`]: knows which snapshot is on its way to each follower, and notices a follower that gets one
//! after another.
//!
//! openraft purges its log while it sends a snapshot. If it purges the entries that follow that snapshot, the
//! follower needs the next one, and may never catch up. Only the server can keep those entries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::undecodable::Follower;

/// How soon after one snapshot the next must begin to count as a repetition. openraft begins it at once, but
/// the state machine has to open it first.
const REPETITION_GAP_MAX: Duration = Duration::from_secs(5);

/// All clients of a network share this, because openraft may use a new client for each snapshot.
#[derive(Default)]
pub(crate) struct SentSnapshots(Mutex<State>);

#[derive(Default)]
struct State {
    /// When each follower has last installed a snapshot from this node.
    installed: BTreeMap<Follower, Instant>,
    /// The last index of each follower's newest snapshot. The [`Transfer`] keeps it alive.
    transfers: BTreeMap<Follower, Weak<u64>>,
}

/// Marks a snapshot as on its way, until it is dropped.
pub struct Transfer {
    _last_index: Arc<u64>,
}

impl SentSnapshots {
    pub(crate) fn note_installed(&self, follower: Follower) {
        let times = &mut self.state().installed;
        times.retain(|_, time| time.elapsed() < REPETITION_GAP_MAX);
        times.insert(follower, Instant::now());
    }

    pub(crate) fn has_just_installed(&self, follower: Follower) -> bool {
        self.state().installed.get(&follower).is_some_and(|time| time.elapsed() < REPETITION_GAP_MAX)
    }

    pub(crate) fn begin_transfer(&self, follower: Follower, last_index: u64) -> Transfer {
        let last_index = Arc::new(last_index);
        let transfers = &mut self.state().transfers;
        transfers.retain(|_, transfer| transfer.strong_count() > 0);
        transfers.insert(follower, Arc::downgrade(&last_index));
        Transfer { _last_index: last_index }
    }

    pub(crate) fn in_transfer(&self, follower: Follower) -> Option<u64> {
        self.state().transfers.get(&follower)?.upgrade().as_deref().copied()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
