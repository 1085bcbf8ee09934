//! How a removed replica stops.

use std::time::Duration;

use replink_tokio::Cluster;

/// How long a replica that has learned of its removal waits for its requests in flight.
const REMOVED_DRAIN_MAX: Duration = Duration::from_secs(1);

/// Starts the shutdown of a replica that has been removed. Peers keep one link per slot, so a replica that
/// kept running would lock out the next node in its slot.
pub(crate) fn shut_down_removed(cluster: &Cluster) {
    drop(cluster.shutdown(REMOVED_DRAIN_MAX));
}
