//! Checks the reports about an operator mistake: a second process of a running replica, started on another
//! machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use replink_frame::ReplicaId;
use replink_sim::internals::network::{ProcessId, SECOND, address_of};

use super::hosts::DUPLICATE;
use super::rules::{Broken, broken};

/// Which replicas had a duplicate process, and which processes reported it.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// When each replica's duplicate exited, or `u64::MAX` while it runs.
    until: BTreeMap<ReplicaId, u64>,
    /// When each process last reported a duplicate of a replica, possibly its own.
    reported: BTreeMap<(ProcessId, ReplicaId), u64>,
}

/// How long after a duplicate exits it may still be reported: a ping may be in flight, and the embedder busy.
const REPORT_DELAY_MAX: u64 = 10 * SECOND;

/// A clone is reported if it takes a link back within this time.
const CLONE_WINDOW: u64 = 60 * SECOND;

/// The interval at which an ongoing problem is reported again.
const REPEAT_INTERVAL: u64 = 61 * SECOND;

/// Without other faults, a duplicate is reported everywhere within this time. Attackers may hold all pending
/// slots of a peer for two seconds, and the peer then asks the dialer to retry in five.
pub(super) const REPORTED_WITHIN: u64 = 10 * SECOND;

impl Duplicates {
    /// Checks a report from `by` that `replica` has two processes, at `addresses`.
    pub(super) fn check_report(
        &mut self,
        by: ProcessId,
        replica: ReplicaId,
        addresses: [SocketAddr; 2],
        is_copy: bool,
        now: u64,
    ) -> Result<(), Broken> {
        let late = if is_copy { CLONE_WINDOW + REPORT_DELAY_MAX } else { REPORT_DELAY_MAX };
        let is_valid = self.until.get(&replica).is_some_and(|until| now <= until.saturating_add(late));
        let is_there = |address: &&SocketAddr| address.ip() == duplicate_address();
        if !is_valid || addresses.iter().filter(is_there).count() != 1 {
            return Err(broken!(
                Identity,
                "{by:?} reported two processes of {replica} at {addresses:?}; actual duplicates: {:?}",
                self.until
            ));
        }
        self.reported.insert((by, replica), now);
        Ok(())
    }

    /// Records that a peer rejected `process` as a duplicate of `replica`.
    pub(super) fn refused(&mut self, process: ProcessId, replica: ReplicaId, now: u64) {
        self.reported.insert((process, replica), now);
    }

    pub(super) fn has_reported(&self, process: ProcessId, replica: ReplicaId, now: u64) -> bool {
        self.reported.get(&(process, replica)).is_some_and(|reported| now <= reported + REPEAT_INTERVAL)
    }

    /// Records that a duplicate of `replica` has started.
    pub(super) fn started(&mut self, replica: ReplicaId) {
        self.until.insert(replica, u64::MAX);
    }

    /// Records that the duplicate process has exited.
    pub(super) fn exited(&mut self, now: u64) {
        self.until.values_mut().for_each(|until| *until = now.min(*until));
    }
}

fn duplicate_address() -> IpAddr {
    address_of(DUPLICATE).ip()
}
