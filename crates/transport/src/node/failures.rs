//! [`Failures`]: the most recent connection failure of each peer, so that the metrics and `replink status` can explain a
//! missing link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use replink_frame::{ReplicaId, Status};

use super::event::{Event, LinkDown, Refusal, RejectedBy, Unreachable};
use super::stats::PeerStats;
use crate::exchange::UnreachableReason;
use crate::mesh::DownReason;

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
    /// The latest links that went down although neither end had closed them, by peer and lane. The oldest is first.
    pub losses: BTreeMap<(ReplicaId, u16), VecDeque<LastDown>>,
}

/// A connection attempt that failed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "only replink's own crates see it")]
pub struct FailedAttempt {
    /// The side that rejected the handshake, `us` or `peer`. Empty if the peer was unreachable.
    pub by: &'static str,
    /// The name of the reject status, or of the reason why the peer was unreachable.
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
    /// Records an event of a node, if it reports a failure.
    pub fn record(&mut self, event: &Event<'_>, at: Instant) {
        match event {
            Event::Down(LinkDown { peer, reason, .. }) => {
                self.record_down(peer.replica, peer.lane, *reason, at);
            }
            Event::Rejected(Refusal { peer: Some(peer), status, by, .. }) => {
                self.record_reject(*peer, *status, *by, at);
            }
            // `Unreachable` repeats while the rejects continue, but only `Rejected` names the side. Keep it.
            Event::Unreachable(Unreachable { peer, status: Some(status), .. }) => {
                let reason = status_name(*status);
                let known = self.refused.get(peer).filter(|known| known.reason == reason);
                let by = known.map_or("", |known| known.by);
                self.refused.insert(*peer, FailedAttempt { by, reason, at });
            }
            Event::Unreachable(Unreachable { peer, reason, .. }) => {
                self.record_unreachable(*peer, *reason, at);
            }
            _ => {}
        }
    }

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
    }

    pub(crate) fn record_reject(&mut self, peer: ReplicaId, status: Status, by: RejectedBy, at: Instant) {
        self.refused.insert(peer, FailedAttempt { by: by.as_str(), reason: status_name(status), at });
    }

    pub(crate) fn record_unreachable(&mut self, peer: ReplicaId, reason: UnreachableReason, at: Instant) {
        self.refused.insert(peer, FailedAttempt { by: "", reason: reason.name().to_owned(), at });
    }

    /// Forgets the failures of all but the configured `peers`. A removed peer's links go down after the reload, and a
    /// rejected client can claim any replica ID.
    pub fn retain(&mut self, peers: &[PeerStats]) {
        let replicas: BTreeSet<_> = peers.iter().map(|peer| peer.peer).collect();
        let lanes: BTreeSet<_> = peers.iter().map(|peer| (peer.peer, peer.lane)).collect();
        self.refused.retain(|peer, _| replicas.contains(peer));
        self.ended.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
        self.losses.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
    }
}
