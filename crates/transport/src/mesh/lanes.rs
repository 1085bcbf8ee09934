//! Peers that dial us and have fewer links than there are lanes, or none.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use super::{LANES_WAIT_MAX, MeshSettings, WARN_AGAIN};

/// How long a peer may take from one to the next, a few at once, and to try again what comes to nothing.
const PATIENCE: Duration = Duration::from_secs(2);

/// How long a peer may stay away before that is told, and told again.
const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// Those peers, until they have all their links.
#[derive(Default)]
pub(super) struct Lanes(BTreeMap<ReplicaId, Missing>);

struct Missing {
    up: u16,
    since: Instant,
    /// When it is said; `None` once it was, unless there is no link at all.
    due: Option<Instant>,
}

impl Lanes {
    /// So many links of `peer` are up now.
    pub(super) fn changed(&mut self, peer: ReplicaId, up: u16, settings: &MeshSettings, now: Instant) {
        if up >= settings.lanes {
            return self.forget(peer);
        }
        let due = now + if up == 0 { ABSENCE_MAX } else { PATIENCE.min(settings.leave_max()) };
        let new = Missing { up, since: now, due: Some(due) };
        match self.0.get_mut(&peer) {
            Some(missing) if (missing.up == 0) == (up == 0) => {
                if up > missing.up {
                    missing.due = missing.due.map(|_| due.min(missing.since + LANES_WAIT_MAX));
                }
                missing.up = up;
            }
            _ => drop(self.0.insert(peer, new)),
        }
    }

    /// There are other `settings`, and perhaps other lanes: who has some of his links has time for the rest once more. Who has
    /// none has been away for as long as he has, however often the settings change.
    pub(super) fn begin_anew(&mut self, settings: &MeshSettings) {
        self.0.retain(|peer, missing| missing.up == 0 && settings.members.contains_key(peer));
    }

    /// No links of `peer` are to come.
    pub(super) fn forget(&mut self, peer: ReplicaId) {
        self.0.remove(&peer);
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.0.values().filter_map(|missing| missing.due).min()
    }

    /// The peers of which it is to be said now, and how many links they have.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(ReplicaId, u16)> {
        let due = self.0.iter_mut().filter(|(_, missing)| missing.due.is_some_and(|due| due <= now));
        let told = due.map(|(&peer, missing)| {
            missing.due = (missing.up == 0).then(|| now + WARN_AGAIN);
            (peer, missing.up)
        });
        told.collect()
    }
}
