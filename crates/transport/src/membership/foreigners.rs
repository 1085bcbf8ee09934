//! [`Foreigners`]: the peers that have lately announced a roster of another history (I-9).

use std::collections::BTreeMap;
use std::time::Instant;

use replink_frame::ReplicaId;

use super::claims::Claim;
use super::{HistoryId, View};

#[derive(Default)]
pub(super) struct Foreigners(BTreeMap<ReplicaId, Foreigner>);

struct Foreigner {
    history: Option<HistoryId>,
    version: u64,
    /// Whether its roster has this replica, at its present address.
    lists_local: bool,
    /// Whether it has answered at the address of one of this replica's voters.
    is_own_voter: bool,
    /// When to announce to it again. A peer that has a link would not repeat its roster unasked.
    ask_at: Option<Instant>,
    expires: Instant,
}

impl Foreigners {
    /// Remembers the sender of a foreign `claim` for the lifetime of a roster. Returns whether it is new.
    pub(super) fn add(&mut self, claim: &Claim, view: View<'_>, now: Instant) -> bool {
        let lifetime = view.lifetime();
        let Claim { from, roster, is_vouched } = claim;
        let previous = self.0.remove(&from.replica);
        let own_address = view.config.node(view.local()).map(|own| own.address.canonical());
        let foreigner = Foreigner {
            history: roster.history(),
            version: roster.version(),
            lists_local: roster
                .get(view.local())
                .is_some_and(|entry| Some(entry.address.canonical()) == own_address),
            is_own_voter: *is_vouched || previous.as_ref().is_some_and(|previous| previous.is_own_voter),
            ask_at: Some(now + lifetime / 2),
            expires: now + lifetime,
        };
        self.0.insert(from.replica, foreigner);
        previous.is_none()
    }

    /// Forgets a `voter` that has answered from this history, because its foreign process has been replaced.
    pub(super) fn acquit(&mut self, voter: ReplicaId) {
        if self.0.get(&voter).is_some_and(|foreigner| foreigner.is_own_voter) {
            self.0.remove(&voter);
        }
    }

    /// Forgets the peers whose rosters have turned out to belong to the committed roster's history.
    pub(super) fn reconfigure(&mut self, view: View<'_>) {
        let committed = &view.rosters.committed;
        self.0.retain(|_, foreigner| match (committed.history(), foreigner.history) {
            (Some(own), Some(other)) if own != other => true,
            _ => foreigner.version > committed.version(),
        });
    }

    /// Runs the timers. Returns the peers to announce to.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<ReplicaId> {
        self.0.retain(|_, foreigner| now < foreigner.expires);
        let mut due = Vec::new();
        for (&peer, foreigner) in &mut self.0 {
            if foreigner.ask_at.take_if(|at| *at <= now).is_some() {
                due.push(peer);
            }
        }
        due
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.0.values().map(|foreigner| foreigner.ask_at.unwrap_or(foreigner.expires)).min()
    }

    pub(super) fn ids(&self) -> Vec<ReplicaId> {
        self.0.keys().copied().collect()
    }

    /// Whether another history counts this replica as a member, and its own voters do not stand by it.
    ///
    /// A sole voter cannot vouch for itself: it looks just the same if it has lost its disk and founded the
    /// cluster again.
    pub(super) fn contest(&self, view: View<'_>, is_up: impl Fn(ReplicaId) -> bool) -> bool {
        if !self.0.values().any(|foreigner| foreigner.lists_local) {
            return false;
        }
        let voters = view.own_voters();
        let is_foreign = |voter| self.0.get(&voter).is_some_and(|foreigner| foreigner.is_own_voter);
        let supporters = voters.iter().filter(|&&voter| is_up(voter) && !is_foreign(voter)).count();
        let own_vote = usize::from(voters.contains(&view.local()));
        supporters == 0 || supporters + own_vote <= voters.len() / 2
    }
}
