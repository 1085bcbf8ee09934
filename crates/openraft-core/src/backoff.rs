//! [`Backoff`]: the pauses between attempts to reach a node.

use std::time::Duration;

use crate::target::Target;

/// The first pause. A link that was reset is usually back after a few of these.
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(20);

/// The longest pause, which is openraft 0.9's only one.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// An endless series of pauses. Each is a quarter longer than the last, so a node that is back waits for
/// about a quarter of its outage at most. Doubling would turn an outage of half an election timeout into an
/// election.
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Starts a series for `target`. It stays below the silence after which a node that has restarted
    /// campaigns.
    pub fn new<Id>(target: &Target<Id>) -> Self {
        let raft = target.router.served_raft(target.group);
        let max = raft.map_or(DELAY_MAX, |raft| raft.timing().election_timeout_max);
        Self { next: DELAY_MIN, max: max.clamp(DELAY_MIN, DELAY_MAX) }
    }

    /// Like [`new`](Self::new), unless the application has configured a backoff in openraft.
    pub fn unless_configured<Id>(target: &Target<Id>) -> Option<Self> {
        let raft = target.router.served_raft(target.group)?;
        (!raft.timing().has_own_backoff).then(|| Self::new(target))
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = self.max.min(delay + delay / 4);
        delay
    }
}
