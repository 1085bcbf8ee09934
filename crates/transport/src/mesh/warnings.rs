//! What goes on until somebody does something about it is told of once, and then now and then.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use super::{LANES_WAIT_MAX, MeshSettings, WARN_AGAIN};

/// What was told of, and when last.
#[derive(Debug)]
pub(crate) struct Warned<T>(BTreeMap<T, Instant>);

impl<T> Default for Warned<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord> Warned<T> {
    /// Whether to tell of `what`: the first time, and then once in each [`WARN_AGAIN`].
    pub(crate) fn is_due(&mut self, what: T, now: Instant) -> bool {
        let is_due = self.0.get(&what).is_none_or(|&warned| warned + WARN_AGAIN <= now);
        if is_due {
            self.0.insert(what, now);
        }
        is_due
    }

    /// Forgets all else.
    pub(crate) fn retain(&mut self, stays: impl Fn(&T) -> bool) {
        self.0.retain(|what, _| stays(what));
    }
}

/// Within what time a link that goes there and back again makes two processes of one: whoever has come to another
/// address does not come back from the old one.
const THERE_AND_BACK: Duration = Duration::from_secs(60);

/// Who took the link of which replica and lane over last. Lanes of one process may come from several addresses.
#[derive(Default)]
pub(super) struct Clones(BTreeMap<(ReplicaId, u16), TakenOver>);

struct TakenOver {
    from: IpAddr,
    by: IpAddr,
    at: Instant,
}

impl Clones {
    /// The link `of` a peer and lane at the address `by` takes over from one at `from`, of the same process as far as is known.
    /// Whether it does so in turn.
    pub(super) fn taken_over(
        &mut self,
        of: (ReplicaId, u16),
        from: SocketAddr,
        by: SocketAddr,
        now: Instant,
    ) -> bool {
        let (from, by) = (from.ip().to_canonical(), by.ip().to_canonical());
        if from == by {
            return false;
        }
        let before = self.0.insert(of, TakenOver { from, by, at: now });
        before
            .is_some_and(|before| (before.from, before.by) == (by, from) && now <= before.at + THERE_AND_BACK)
    }

    /// The link `of` a peer and lane is to go elsewhere. If that is where it was before, it says nothing of who is there.
    pub(super) fn forget(&mut self, of: (ReplicaId, u16)) {
        self.0.remove(&of);
    }

    pub(super) fn retain(&mut self, stays: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|&(peer, _), _| stays(peer));
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_told_of_once_a_minute() {
        let (mut warned, start) = (Warned::default(), Instant::now());
        // Two in turn, a hundred times a second, for two minutes.
        let at = |attempt| start + Duration::from_millis(10) * attempt;
        let lines = (0..12_000).filter(|&attempt| warned.is_due(attempt % 2, at(attempt))).count();
        assert_eq!(lines, 4);
    }

    #[test]
    fn what_is_forgotten_is_news_again() {
        let (mut warned, now) = (Warned::default(), Instant::now());
        assert!(warned.is_due(1, now) && warned.is_due(2, now));
        warned.retain(|what| *what == 2);
        assert!(warned.is_due(1, now) && !warned.is_due(2, now));
    }
}
