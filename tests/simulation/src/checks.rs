//! What must hold of a cluster as a whole, at any time or in the end.

use replink_frame::ReplicaId;
use replink_handshake::Authentication;
use replink_transport::mesh::LEAVE_MAX;

use super::cluster::{Cluster, Replica};
use super::keys;
use super::network::{EndId, HostId, SECOND};
use super::plan::{AuthMode, REPLICAS};
use super::rules::{Broken, broken};

/// Extra time beyond [`LEAVE_MAX`] by which a busy embedder may delay a shutdown.
const LEAVE_SLACK: u64 = 8 * SECOND;

impl Cluster {
    /// Checks the invariants of each process that has no pending work.
    pub(super) fn check_idle(&mut self, now: u64) -> Result<(), Broken> {
        for Replica { process, settings, .. } in &self.replicas {
            let Some(process) = process else { continue };
            if process.is_idle(&self.network, now) {
                process.check(&self.plan, &mut self.ledger)?;
                if process.stopping.is_none() {
                    let live = self.ledger.live(process.id);
                    let this = (process.id, process.replica);
                    for peer in (0..REPLICAS).filter(|&peer| peer != process.replica.0) {
                        let is_linked = live.iter().any(|&(linked, ..)| linked.0 == peer);
                        let is_wanted = settings.without != Some(HostId(peer));
                        self.ledger.reports.check_peer(
                            this,
                            ReplicaId(peer),
                            is_linked || !is_wanted,
                            now,
                        )?;
                    }
                }
            }
            let leave = u64::try_from(LEAVE_MAX.as_nanos()).unwrap() + LEAVE_SLACK;
            if process.stopping.is_some_and(|since| now > since + leave) {
                return Err(broken!(Termination, "{:?} did not stop in time", process.host));
            }
        }
        Ok(())
    }

    /// Whether every pair of replicas has a link on every lane, at both ends.
    pub(super) fn is_connected(&mut self) -> bool {
        let live: Vec<_> = self
            .members()
            .iter()
            .map(|replica| {
                replica.process.as_ref().map_or(Vec::new(), |process| self.ledger.live(process.id))
            })
            .collect();
        let each = usize::from(self.plan.lanes) * usize::from(REPLICAS - 1);
        let both = |(index, links): (usize, &Vec<_>)| {
            let here = u8::try_from(index).unwrap();
            links.len() == each
                && links.iter().all(|&(peer, lane, _, end): &(ReplicaId, _, _, _)| {
                    live[usize::from(peer.0)]
                        .iter()
                        .any(|&(other, at, _, its)| (other.0, at, its.peer()) == (here, lane, end))
                })
        };
        // A link that was tampered with is about to fail, so it does not count.
        let state = self.network.lock();
        let is_whole = |&(_, _, _, end): &(_, _, _, EndId)| !state.path.is_changed(end.connection);
        live.iter().enumerate().all(both) && live.iter().flatten().all(is_whole)
    }

    /// Whether every frame accepted on a live link has been delivered.
    pub(super) fn is_drained(&mut self) -> bool {
        let processes = self.replicas.iter().flat_map(|replica| &replica.process);
        let mut links = processes.flat_map(|process| self.ledger.live(process.id));
        links.all(|(_, _, _, end)| self.ledger.in_flight_from(end) == 0)
    }

    /// Checks that no link uses a retired key or is unauthenticated.
    pub(super) fn check_keys(&self) -> Result<(), Broken> {
        let in_pairs = self.plan.auth == AuthMode::Pairs;
        for process in self.replicas.iter().flat_map(|replica| &replica.process) {
            for number in 0..self.key {
                let old = keys::ids(number, in_pairs, HostId(process.replica.0));
                let links: usize = old.into_iter().map(|old| process.handle.key_in_use(old)).sum();
                if links > 0 {
                    return Err(broken!(Keys, "{links} links of {:?} use key {number}", process.host));
                }
            }
            let stats = process.handle.stats();
            if stats.links.iter().any(|link| link.peer.authentication == Authentication::Disabled) {
                return Err(broken!(Keys, "{:?} has links without a key: {stats:?}", process.host));
            }
        }
        Ok(())
    }
}
