//! Remembers the most recent connection failure of each peer, so that the metrics and `replink status` can
//! explain a missing link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use replink_transport::frame::{ReplicaId, Status};
use replink_transport::mesh::DownReason;
use replink_transport::node::{Event, LinkDown, PeerStats, Refusal, Unreachable};

/// How long a lost link counts in `replink_peer_recent_losses`.
pub(crate) const LOSS_WINDOW: Duration = Duration::from_secs(300);

/// The most losses that are remembered for one peer and lane.
const LOSSES_MAX: usize = 100;

/// Returns the name of `status` as the metrics spell it, or `status_N` if the code is unknown.
#[doc(hidden)]
pub fn status_name(status: Status) -> String {
    status.name().map_or_else(|| format!("status_{}", status.0), str::to_owned)
}

/// The most recent failures. The maps are bounded by the 256 replica IDs, and by the lanes of links that
/// were up.
#[derive(Clone, Default, Debug)]
pub(crate) struct Failures {
    /// The last failed connection attempt, by peer.
    pub(crate) refused: BTreeMap<ReplicaId, FailedAttempt>,
    /// The last link that went down, by peer and lane.
    pub(crate) ended: BTreeMap<(ReplicaId, u16), LastDown>,
    /// The latest links that went down although neither end had closed them, by peer and lane. The oldest is first.
    pub(crate) losses: BTreeMap<(ReplicaId, u16), VecDeque<LastDown>>,
}

/// A connection attempt that failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FailedAttempt {
    /// The side that rejected the handshake, `us` or `peer`. Empty if the peer was unreachable.
    pub(crate) by: &'static str,
    /// The name of the reject status, or of the reason why the peer was unreachable.
    pub(crate) reason: String,
    pub(crate) at: Instant,
}

/// Why and when a link went down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LastDown {
    pub(crate) reason: &'static str,
    pub(crate) at: Instant,
}

impl Failures {
    fn record(&mut self, event: &Event<'_>, at: Instant) {
        match event {
            Event::Down(LinkDown { peer, reason, .. }) => {
                let down = LastDown { reason: reason.name(), at };
                if !matches!(reason, DownReason::Left(_) | DownReason::Ended(_) | DownReason::HandedOver) {
                    let losses = self.losses.entry((peer.replica, peer.lane)).or_default();
                    if losses.len() == LOSSES_MAX {
                        losses.pop_front();
                    }
                    losses.push_back(down.clone());
                }
                self.ended.insert((peer.replica, peer.lane), down);
            }
            Event::Rejected(Refusal { peer: Some(peer), status, by, .. }) => {
                self.refused
                    .insert(*peer, FailedAttempt { by: by.as_str(), reason: status_name(*status), at });
            }
            // `Unreachable` repeats while the rejects continue, but only `Rejected` names the side. Keep it.
            Event::Unreachable(Unreachable { peer, status: Some(status), .. }) => {
                let reason = status_name(*status);
                let known = self.refused.get(peer).filter(|known| known.reason == reason);
                let by = known.map_or("", |known| known.by);
                self.refused.insert(*peer, FailedAttempt { by, reason, at });
            }
            Event::Unreachable(Unreachable { peer, reason, .. }) => {
                self.refused.insert(*peer, FailedAttempt { by: "", reason: reason.name().to_owned(), at });
            }
            _ => {}
        }
    }
}

/// Records the few facts that only a node's events provide: why links are missing, and when the configuration
/// last changed. Clones share their state.
///
/// Every [`Monitor`](crate::Monitor) has one. Create your own only if the event hook must exist before the
/// node does, and pass it to [`Monitor::with_observer`](crate::Monitor::with_observer).
#[derive(Clone, Default, Debug)]
pub struct Observer(Arc<Mutex<State>>);

#[derive(Default, Debug)]
struct State {
    failures: Failures,
    reloaded_at: Option<SystemTime>,
}

impl Observer {
    /// Records an event of any shard. Only failures and reloads take a lock; a frame costs one comparison.
    #[inline]
    pub fn observe(&self, event: &Event<'_>) {
        match event {
            Event::Down(_) | Event::Rejected(_) | Event::Unreachable(_) => {
                self.lock().failures.record(event, Instant::now());
            }
            Event::Reloaded(_) => self.lock().reloaded_at = Some(SystemTime::now()),
            _ => {}
        }
    }

    /// Returns the failures of the configured `peers`, and forgets all others. A removed peer's links go down
    /// after the reload, and a rejected client can claim any replica ID.
    pub(crate) fn failures(&self, peers: &[PeerStats]) -> Failures {
        let lanes: BTreeSet<_> = peers.iter().map(|peer| (peer.peer, peer.lane)).collect();
        let failures = &mut self.lock().failures;
        failures.refused.retain(|&peer, _| lanes.contains(&(peer, 0)));
        failures.ended.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
        failures.losses.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
        failures.clone()
    }

    pub(crate) fn reloaded_at(&self) -> Option<SystemTime> {
        self.lock().reloaded_at
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
