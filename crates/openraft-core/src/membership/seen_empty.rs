//! [`SeenEmpty`]: lets a founder complete its check after faster founders have elected a leader.
//!
//! The founders check at the same time. One that finishes first calls `initialize`, and soon has entries. A
//! slower one would take those for an older cluster, and be refused as a voter that has lost its log. So it
//! remembers the processes that it has seen empty: whatever they store later is no older than its own check
//! (E-3).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replink_tokio::{Cluster, ReplicaId};

use super::founding::{Founders, PeerLog};

/// The process that each peer runs. A peer that restarts has a new incarnation, and may have another disk.
pub(super) type Incarnations = BTreeMap<ReplicaId, u64>;

/// Returns the incarnations of the peers that have a link.
pub(super) fn incarnations(cluster: &Cluster) -> Incarnations {
    let links: Vec<_> =
        cluster.stats().links.iter().map(|link| (link.peer.replica, link.peer.incarnation)).collect();
    unambiguous(&links)
}

/// Leaves out a peer whose links lead to two processes, as they can for a moment after its restart.
fn unambiguous(links: &[(ReplicaId, u64)]) -> Incarnations {
    let mut incarnations: Incarnations = links.iter().copied().collect();
    incarnations
        .retain(|peer, last| links.iter().all(|(other, incarnation)| other != peer || incarnation == last));
    incarnations
}

/// The peers that have had an empty log during one check. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct SeenEmpty(Arc<Mutex<Incarnations>>);

impl SeenEmpty {
    pub(super) fn insert(&self, peer: ReplicaId, incarnation: u64) {
        self.lock().insert(peer, incarnation);
    }

    pub(super) fn contains(&self, peer: ReplicaId, incarnation: u64) -> bool {
        self.lock().get(&peer) == Some(&incarnation)
    }

    /// Returns whether a founding voter that was seen empty has entries now. If so, this changes `logs` to
    /// what each peer that was seen empty has shown then, unless it has restarted.
    ///
    /// That voter has found all founders in agreement, so each counts with this node's list of `founders`.
    pub(super) fn undo_founding(
        &self,
        logs: &mut BTreeMap<ReplicaId, PeerLog>,
        linked: &Incarnations,
        founders: &Founders,
    ) -> bool {
        let seen = self.lock();
        let has_filled = |(peer, incarnation): (&ReplicaId, &u64)| {
            founders.has_voter(*peer)
                && linked.get(peer) == Some(incarnation)
                && logs.get(peer) == Some(&PeerLog::Written)
        };
        if !seen.iter().any(has_filled) {
            return false;
        }
        for (&peer, incarnation) in &*seen {
            if linked.get(&peer) == Some(incarnation) || !logs.contains_key(&peer) {
                logs.insert(peer, PeerLog::Founding(founders.clone()));
            }
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, Incarnations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use replink_tokio::Role;

    use super::*;

    const PEER: ReplicaId = ReplicaId(1);

    /// Returns whether entries on `PEER` count as a founding, if its first incarnation was seen empty.
    fn is_founding(role: Role, incarnation: u64) -> bool {
        let founders = [(ReplicaId(0), Role::Voter), (PEER, role)].into_iter().collect();
        let seen = SeenEmpty::default();
        seen.insert(PEER, 1);
        let mut logs = [(PEER, PeerLog::Written)].into();
        let is_undone = seen.undo_founding(&mut logs, &[(PEER, incarnation)].into(), &founders);
        assert_eq!(logs[&PEER] != PeerLog::Written, is_undone);
        is_undone
    }

    #[test]
    fn only_the_entries_of_a_voter_that_has_not_restarted_come_from_the_founding() {
        assert!(is_founding(Role::Voter, 1));
        assert!(!is_founding(Role::Voter, 2));
        assert!(!is_founding(Role::Standby, 1));
    }

    #[test]
    fn a_peer_with_links_to_two_processes_has_no_known_incarnation() {
        let restarted = ReplicaId(2);
        assert_eq!(unambiguous(&[(PEER, 1), (PEER, 1), (restarted, 3), (restarted, 2)]), [(PEER, 1)].into());
    }
}
