//! [`SeenEmpty`]: lets a founder complete its check after faster founders have elected a leader.
//!
//! The founders check at the same time. One that finishes first calls `initialize`, and soon has entries. A
//! slower one would take those for an older cluster, and be refused as a voter that has lost its log. So it
//! remembers the processes that it has seen empty: whatever they store later is no older than its own check
//! (E-3).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replink_tokio::{Cluster, ReplicaId};

use super::founding::Incarnations;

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

    pub(super) fn processes(&self) -> Incarnations {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Incarnations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(1);

    #[test]
    fn a_peer_with_links_to_two_processes_has_no_known_incarnation() {
        let restarted = ReplicaId(2);
        assert_eq!(unambiguous(&[(PEER, 1), (PEER, 1), (restarted, 3), (restarted, 2)]), [(PEER, 1)].into());
    }
}
