//! The state behind operator warnings: rate limiting, detection of cloned processes, and detection of missing
//! lanes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use replink_frame::{Flags, ReplicaId};

use super::limits::LANES_WAIT_MAX;
use super::{MeshSettings, MeshWarning, WARN_AGAIN};

/// Decides which warnings about the peers' links are due. Each method returns the warning to emit.
#[derive(Default)]
pub(super) struct PeerWarnings {
    /// The missing protection that has already been reported for each peer.
    weaker: BTreeMap<ReplicaId, Flags>,
    clones: CloneDetector,
    /// The rate limit, keyed by kind, peer and denied command.
    warned: Warned<(&'static str, ReplicaId, Option<u8>)>,
}

impl PeerWarnings {
    /// Warns, once per peer, that a new link is `missing` protection that this end offers.
    pub(super) fn check_protection(
        &mut self,
        peer: ReplicaId,
        address: SocketAddr,
        missing: Flags,
    ) -> Option<MeshWarning> {
        if missing == Flags::NONE {
            self.weaker.remove(&peer); // warn again if a later link is weaker
            return None;
        }
        let reported = self.weaker.entry(peer).or_default();
        if reported.contains(missing) {
            return None;
        }
        *reported = *reported | missing;
        Some(MeshWarning::Weaker { peer, address, missing })
    }

    /// Records that one process took a lane from another, and warns if that reverses the previous takeover.
    pub(super) fn record_takeover(
        &mut self,
        lane: (ReplicaId, u16),
        from: SocketAddr,
        by: SocketAddr,
        now: Instant,
    ) -> Option<MeshWarning> {
        if !self.clones.record_takeover(lane, from, by, now) {
            return None;
        }
        self.limit(MeshWarning::Cloned { peer: lane.0, addresses: [from, by] }, now)
    }

    /// Lets a warning about a persistent condition pass at most once per [`WARN_AGAIN`].
    pub(super) fn limit(&mut self, warning: MeshWarning, now: Instant) -> Option<MeshWarning> {
        let command = match warning {
            MeshWarning::Denied { command, .. } => Some(command.0),
            _ => None,
        };
        self.warned.is_due((warning.kind(), warning.peer(), command), now).then_some(warning)
    }

    /// Forgets the peers that are no longer members.
    pub(super) fn reconfigure(&mut self, settings: &MeshSettings) {
        self.weaker.retain(|peer, _| settings.members.contains_key(peer));
        self.clones.retain(|peer| settings.members.contains_key(&peer));
        self.warned.retain(|(_, peer, _)| settings.members.contains_key(peer));
    }
}

/// Limits warnings to one per key and [`WARN_AGAIN`]. Holds the time of each key's last warning.
#[derive(Debug)]
pub(crate) struct Warned<T>(BTreeMap<T, Instant>);

impl<T> Default for Warned<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord> Warned<T> {
    /// Returns whether to warn about `key` now, and if so records the warning.
    pub(crate) fn is_due(&mut self, key: T, now: Instant) -> bool {
        let is_due = self.0.get(&key).is_none_or(|&warned| warned + WARN_AGAIN <= now);
        if is_due {
            self.0.insert(key, now);
        }
        is_due
    }

    /// Forgets the keys for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.0.retain(|key, _| keep(key));
    }
}

/// A link that moves to another address and back within this time suggests two processes. A process that has
/// really moved does not reconnect from its old address.
const CLONE_WINDOW: Duration = Duration::from_secs(60);

/// Detects copies of one process, which share an incarnation, from the last takeover on each peer and lane.
/// Lanes are tracked separately because one process may use a different address for each.
#[derive(Default)]
struct CloneDetector(BTreeMap<(ReplicaId, u16), Takeover>);

struct Takeover {
    from: IpAddr,
    by: IpAddr,
    at: Instant,
}

impl CloneDetector {
    /// Records that a link from address `by` replaced one from `from` with the same incarnation. Returns
    /// whether this reverses the previous takeover on that lane.
    fn record_takeover(
        &mut self,
        lane: (ReplicaId, u16),
        from: SocketAddr,
        by: SocketAddr,
        now: Instant,
    ) -> bool {
        let (from, by) = (from.ip().to_canonical(), by.ip().to_canonical());

        let before = self.0.insert(lane, Takeover { from, by, at: now });
        before.is_some_and(|before| (before.from, before.by) == (by, from) && now <= before.at + CLONE_WINDOW)
    }

    fn retain(&mut self, keep: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|&(peer, _), _| keep(peer));
    }
}

/// How long to wait for a peer's next lane. Peers dial a few lanes at a time and may have to retry.
const NEXT_LANE_WAIT: Duration = Duration::from_secs(2);

/// How long a peer may have no link before the first warning.
const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// The same for a peer that has never had a link. Its roster may lack this replica, and then nothing else
/// reports it.
const FIRST_LINK_WAIT: Duration = Duration::from_secs(5);

/// Tracks the peers that dial this replica and have fewer links than there are lanes.
#[derive(Default)]
pub(super) struct LaneMonitor {
    shortfalls: BTreeMap<ReplicaId, Shortfall>,
    /// The members that have had a link.
    has_linked: BTreeSet<ReplicaId>,
}

struct Shortfall {
    up: u16,
    since: Instant,
    /// When to warn. `None` after the warning, except for a peer with no link at all, whose warning repeats.
    due: Option<Instant>,
}

impl LaneMonitor {
    /// Records that `peer` now has `up` links.
    pub(super) fn changed(&mut self, peer: ReplicaId, up: u16, settings: &MeshSettings, now: Instant) {
        self.has_linked.extend((up > 0).then_some(peer));
        if up >= settings.lanes {
            return self.forget(peer);
        }
        let wait = match up {
            0 if self.has_linked.contains(&peer) => ABSENCE_MAX,
            0 => FIRST_LINK_WAIT,
            _ => NEXT_LANE_WAIT.min(settings.leave_max()),
        };
        let due = now + wait;
        let new = Shortfall { up, since: now, due: Some(due) };
        match self.shortfalls.get_mut(&peer) {
            Some(missing) if (missing.up == 0) == (up == 0) => {
                if up > missing.up {
                    missing.due = missing.due.map(|_| due.min(missing.since + LANES_WAIT_MAX));
                }
                missing.up = up;
            }
            _ => drop(self.shortfalls.insert(peer, new)),
        }
    }

    /// Applies new settings, which may change the number of lanes. A partly connected peer gets a fresh wait.
    /// An absent peer keeps its timer, so that frequent reloads cannot hide it.
    pub(super) fn reconfigure(&mut self, settings: &MeshSettings) {
        self.shortfalls.retain(|peer, missing| missing.up == 0 && settings.members.contains_key(peer));
        self.has_linked.retain(|peer| settings.members.contains_key(peer));
    }

    /// Stops expecting links from `peer`.
    pub(super) fn forget(&mut self, peer: ReplicaId) {
        self.shortfalls.remove(&peer);
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.shortfalls.values().filter_map(|missing| missing.due).min()
    }

    /// Returns the peers to warn about now, each with its number of links.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(ReplicaId, u16)> {
        let due = self.shortfalls.iter_mut().filter(|(_, missing)| missing.due.is_some_and(|due| due <= now));
        let reported = due.map(|(&peer, missing)| {
            missing.due = (missing.up == 0).then(|| now + WARN_AGAIN);
            (peer, missing.up)
        });
        reported.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_warns_once_per_minute() {
        let (mut warned, start) = (Warned::default(), Instant::now());
        // Two keys alternate, 100 times per second, for two minutes.
        let at = |attempt| start + Duration::from_millis(10) * attempt;
        let lines = (0..12_000).filter(|&attempt| warned.is_due(attempt % 2, at(attempt))).count();
        assert_eq!(lines, 4);
    }

    #[test]
    fn a_forgotten_key_warns_again() {
        let (mut warned, now) = (Warned::default(), Instant::now());
        assert!(warned.is_due(1, now) && warned.is_due(2, now));
        warned.retain(|key| *key == 2);
        assert!(warned.is_due(1, now) && !warned.is_due(2, now));
    }
}
