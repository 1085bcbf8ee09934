//! [`FailedLinks`]: the links that have failed during a rotation, and may have lost frames.

use std::collections::{BTreeMap, BTreeSet};

use replink_transport::frame::ReplicaId;

use super::replica::Replica;

#[derive(Default)]
pub(super) struct FailedLinks {
    /// Each replica's counts of ended links at its last scrape, by peer and reason. A restart resets them,
    /// so the first scrape would not do for a comparison.
    counts: BTreeMap<ReplicaId, BTreeMap<(u8, String), u64>>,
    warnings: BTreeSet<String>,
}

impl FailedLinks {
    /// Notes the links of `replica` that have failed since its previous scrape.
    pub(super) fn observe(&mut self, replica: &Replica) {
        let Some(before) = self.counts.insert(replica.id, replica.ended_links().clone()) else { return };
        for (peer_and_reason, count) in replica.ended_links() {
            let (peer, reason) = peer_and_reason;
            if before.get(peer_and_reason) != Some(count) && !is_graceful(reason) {
                self.warnings.insert(format!(
                    "a link of replica {} to replica {peer} failed meanwhile ({reason}), and may have lost frames",
                    replica.id
                ));
            }
        }
    }

    /// Returns a line for each replica, peer and reason since the last call.
    pub(super) fn take_warnings(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.warnings)
    }
}

fn is_graceful(reason: &str) -> bool {
    reason.starts_with("goodbye_") || matches!(reason, "left" | "handed_over")
}
