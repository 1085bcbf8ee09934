//! [`Failures`]: the most recent connection failure of each peer, so that the metrics and `replink status`
//! can explain a missing link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use replink_frame::{ReplicaId, Status};

use super::stats::{PeerStats, RejectedBy};
use crate::proto::exchange::{Unfinished, UnreachableReason};
use crate::proto::mesh::DownReason;

/// How long a lost link counts in `replink_peer_recent_losses`.
pub const LOSS_WINDOW: Duration = Duration::from_secs(300);

/// The most losses that are remembered for one peer and lane.
const LOSSES_MAX: usize = 100;

/// Returns the name of `status` as the metrics spell it, or `status_N` if the code is unknown.
pub fn status_name(status: Status) -> String {
    status.name().map_or_else(|| format!("status_{}", status.0), str::to_owned)
}

/// The most recent failures. The maps are bounded by the 256 replica IDs, and by the lanes of links that
/// were up.
#[derive(Clone, Default, Debug)]
#[expect(clippy::exhaustive_structs, reason = "only replink's own crates see it")]
pub struct Failures {
    /// The last failed connection attempt, by peer.
    pub refused: BTreeMap<ReplicaId, FailedAttempt>,
    /// The last link that went down, by peer and lane.
    pub ended: BTreeMap<(ReplicaId, u16), LastDown>,
    /// The latest links that went down although neither end had closed them, by peer and lane. The oldest is
    /// first.
    pub losses: BTreeMap<(ReplicaId, u16), VecDeque<LastDown>>,
}

/// A connection attempt that failed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "only replink's own crates see it")]
pub struct FailedAttempt {
    /// The side that rejected the handshake, `us` or `peer`. Empty if neither did.
    pub by: &'static str,
    /// The name of the reject status, or of the reason why the peer was unreachable or its handshake is
    /// unfinished.
    pub reason: String,
    /// When it failed.
    pub at: Instant,
}

/// Why and when a link went down.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "only replink's own crates see it")]
pub struct LastDown {
    /// The [name](DownReason::name) of the reason.
    pub reason: &'static str,
    /// When it went down.
    pub at: Instant,
}

impl Failures {
    pub(crate) fn record_down(&mut self, peer: ReplicaId, lane: u16, reason: DownReason, at: Instant) {
        let down = LastDown { reason: reason.name(), at };
        if !matches!(reason, DownReason::Left(_) | DownReason::Ended(_) | DownReason::HandedOver) {
            let losses = self.losses.entry((peer, lane)).or_default();
            if losses.len() == LOSSES_MAX {
                losses.pop_front();
            }
            losses.push_back(down.clone());
        }
        self.ended.insert((peer, lane), down);
        // A late reject is a failed attempt too (H-9), and must not look older than the link that it has
        // ended.
        if let DownReason::Rejected(reject) = reason {
            self.record_reject(peer, reject.status, RejectedBy::Peer, at);
        }
    }

    pub(crate) fn record_reject(&mut self, peer: ReplicaId, status: Status, by: RejectedBy, at: Instant) {
        self.refused.insert(peer, FailedAttempt { by: by.as_str(), reason: status_name(status), at });
    }

    pub(crate) fn record_unreachable(&mut self, peer: ReplicaId, reason: UnreachableReason, at: Instant) {
        self.refused.insert(peer, FailedAttempt { by: "", reason: reason.name().to_owned(), at });
    }

    pub(crate) fn record_unfinished(&mut self, handshake: Unfinished, at: Instant) {
        let reason = if handshake.is_in_kem { "kem_unfinished" } else { "unfinished" };
        self.refused.insert(handshake.claimed, FailedAttempt { by: "", reason: reason.to_owned(), at });
    }

    /// Adds the failed attempts of `other`, and keeps the newest of each peer.
    pub(crate) fn merge_attempts(&mut self, other: &Self) {
        for (&peer, attempt) in &other.refused {
            if self.refused.get(&peer).is_none_or(|known| known.at < attempt.at) {
                self.refused.insert(peer, attempt.clone());
            }
        }
    }

    /// Forgets the failures of all but the configured `peers`. A removed peer's links go down after the
    /// reload, and a rejected client can claim any replica ID.
    pub fn retain(&mut self, peers: &[PeerStats]) {
        let replicas: BTreeSet<_> = peers.iter().map(|peer| peer.peer).collect();
        let lanes: BTreeSet<_> = peers.iter().map(|peer| (peer.peer, peer.lane)).collect();
        self.refused.retain(|peer, _| replicas.contains(peer));
        self.ended.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
        self.losses.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
    }
}
