//! Decides whether the leader that openraft names still leads.
//!
//! openraft names a leader until it hears of a later term. With pre-vote, a replica that has no majority
//! never begins one.

use std::time::Duration;

use openraft::Instant as _;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::types::{Raft, RaftMetrics, Vote};

/// How long a leader counts as one without an acknowledgement from a majority.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a follower checks when it has last heard from its leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether a majority has recently acknowledged this leader. A leader that was down while all its
/// peers were replaced has no followers, but still considers itself the leader.
pub(crate) fn has_quorum(metrics: &RaftMetrics) -> bool {
    let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
    is_alone || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < QUORUM_TIMEOUT)
}

/// Knows whether this replica still hears from its leader. Clones share their state.
#[derive(Clone)]
pub(crate) struct Leadership {
    /// This replica's vote, if no request has renewed it for so long that an election is due.
    expired: watch::Receiver<Option<Vote>>,
}

impl Leadership {
    /// Spawns a task that watches `raft` until it stops.
    ///
    /// The server metrics of openraft 0.10 change with every contact of the leader, because they have
    /// `last_leader_contact`. A task that waited for them would wake for each append, so this one polls.
    pub(crate) fn watch(raft: Raft) -> Self {
        let (sender, expired) = watch::channel(None);
        // A follower waits for the leader's lease and then for its election timeout. Neither exceeds the
        // maximum.
        let silence_max = 2 * Duration::from_millis(raft.config().election_timeout_max);
        tokio::spawn(async move {
            while let Ok((vote, renewed_at)) =
                raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await
            {
                let is_expired = renewed_at.is_none_or(|at| at.elapsed() > silence_max);
                sender.send_replace(is_expired.then_some(vote));
                sleep(CHECK_INTERVAL).await;
            }
        });
        Self { expired }
    }

    /// Returns the leader in `metrics`, unless it is this replica and has lost its majority, or is a silent
    /// peer.
    pub(crate) fn leader(&self, metrics: &RaftMetrics) -> Option<u64> {
        // In term 0, the vote only names the nominal sender of the first entry.
        let leader = metrics.current_leader.filter(|_| metrics.current_term > 0)?;
        let is_live = if leader == metrics.id {
            has_quorum(metrics)
        } else {
            *self.expired.borrow() != Some(metrics.vote)
        };
        is_live.then_some(leader)
    }
}
