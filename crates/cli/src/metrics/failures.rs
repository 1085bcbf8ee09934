//! Remembers the most recent connection failure of each peer, so that the metrics and `replink status` can
//! explain a missing link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use replink_transport::frame::ReplicaId;
use replink_transport::node::{Event, LinkDown, PeerStats, Refusal, Unreachable};

use crate::labels::status_name;

/// The most recent failures. The maps are bounded by the number of peers and lanes.
#[derive(Clone, Default, Debug)]
pub(crate) struct Failures {
    /// The last failed connection attempt, by peer.
    pub(crate) refused: BTreeMap<ReplicaId, FailedAttempt>,
    /// The last link that went down, by peer and lane.
    pub(crate) ended: BTreeMap<(ReplicaId, u16), LastDown>,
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
                self.ended.insert((peer.replica, peer.lane), LastDown { reason: reason.name(), at });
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

/// Returns the peer and lane of a failure event. Failures of a whole peer use lane 0, which every peer has.
fn peer_and_lane(event: &Event<'_>) -> Option<(ReplicaId, u16)> {
    match event {
        Event::Down(LinkDown { peer, .. }) => Some((peer.replica, peer.lane)),
        Event::Rejected(Refusal { peer, .. }) => peer.map(|peer| (peer, 0)),
        Event::Unreachable(Unreachable { peer, .. }) => Some((*peer, 0)),
        _ => None,
    }
}

/// [`Failures`] that the shards update and the metrics thread reads.
#[derive(Clone, Default)]
pub(crate) struct FailureLog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    failures: Failures,
    /// The configured peers and lanes. Events about others are ignored: a removed peer's links go down after
    /// the reload, and a rejected client can claim any replica ID.
    lanes: BTreeSet<(ReplicaId, u16)>,
}

impl FailureLog {
    pub(crate) fn get(&self) -> Failures {
        self.lock().failures.clone()
    }

    /// Sets the configured peers and forgets the failures of all others.
    pub(crate) fn set_peers(&self, peers: &[PeerStats]) {
        let lanes: BTreeSet<_> = peers.iter().map(|peer| (peer.peer, peer.lane)).collect();
        let mut state = self.lock();
        state.failures.refused.retain(|&peer, _| lanes.contains(&(peer, 0)));
        state.failures.ended.retain(|peer_and_lane, _| lanes.contains(peer_and_lane));
        state.lanes = lanes;
    }

    /// Records `event` if it is a failure of a configured peer.
    pub(crate) fn event(&self, event: &Event<'_>) {
        let Some(peer_and_lane) = peer_and_lane(event) else { return };
        let mut state = self.lock();
        if state.lanes.contains(&peer_and_lane) {
            state.failures.record(event, Instant::now());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
