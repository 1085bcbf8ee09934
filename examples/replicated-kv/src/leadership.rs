//! Decides whether a leader still has a majority. openraft calls it the leader until it hears of a later term.

use std::time::Duration;

use openraft::Instant as _;

use crate::types::RaftMetrics;

/// How long a leader counts as one without an acknowledgement from a majority.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether a majority has recently acknowledged this leader. A leader that was down while all its
/// peers were replaced has no followers, but still considers itself the leader.
pub(crate) fn has_quorum(metrics: &RaftMetrics) -> bool {
    let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
    is_alone || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < QUORUM_TIMEOUT)
}

/// Returns the leader, unless it is this replica and has lost its majority.
pub(crate) fn live_leader(metrics: &RaftMetrics) -> Option<u64> {
    // In term 0, the vote only names the nominal sender of the first entry.
    let leader = metrics.current_leader.filter(|_| metrics.current_term > 0);
    leader.filter(|&leader| leader != metrics.id || has_quorum(metrics))
}
