//! [`Reloaded`]: what a reload has changed, and which keys it has left valid.

use replink_frame::{KeyId, ReplicaId};

use super::stats::key_stats;
use crate::LOGGED_EVENT;
use crate::config::Config;

/// The details of [`Event::Reloaded`](crate::node::Event::Reloaded).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Reloaded {
    /// The configuration keys whose values changed, such as `cluster.link.max_frame_size`. It never holds
    /// values.
    pub changed: Vec<&'static str>,
    /// The keys that this replica now offers: one, or with pair secrets one for each peer.
    pub offered_keys: Vec<KeyId>,
    /// All keys with which a peer can now link, including the offered ones. Empty without authentication.
    pub accepted_keys: Vec<KeyId>,
}

impl Reloaded {
    pub(crate) fn new(before: &Config, after: &Config) -> Self {
        let keys = key_stats(after, &[]);
        Self {
            changed: before.changed(after),
            offered_keys: keys.iter().filter(|stats| stats.offered).map(|stats| stats.key).collect(),
            accepted_keys: keys.iter().map(|stats| stats.key).collect(),
        }
    }

    /// Logs the keys even if nothing has changed. Without metrics, that is the only sign of a replica that
    /// has missed a step of a rotation.
    pub(crate) fn log(&self, replica: ReplicaId) {
        let list = |keys: &[KeyId]| keys.iter().map(KeyId::to_string).collect::<Vec<_>>().join(",");
        tracing::info!(
            name: LOGGED_EVENT,
            %replica,
            changed = self.changed.join(", "),
            offered_keys = list(&self.offered_keys),
            accepted_keys = list(&self.accepted_keys),
            "configuration reloaded"
        );
    }
}
