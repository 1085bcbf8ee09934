//! Checks the reports about an operator mistake: a second process of a running replica, started on another
//! machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use replink_frame::ReplicaId;

use super::cluster::{Cluster, DUPLICATE};
use super::defects::Defect;
use super::network::{Identity, MILLISECOND, ProcessId, SECOND, address_of};
use super::plan::{AuthMode, REPLICAS};
use super::process::Process;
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
const REPORTED_WITHIN: u64 = 10 * SECOND;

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

    fn has_reported(&self, process: ProcessId, replica: ReplicaId, now: u64) -> bool {
        self.reported.get(&(process, replica)).is_some_and(|reported| now <= reported + REPEAT_INTERVAL)
    }
}

fn duplicate_address() -> IpAddr {
    address_of(DUPLICATE).ip()
}

impl Cluster {
    /// Starts a second process of `replica`: a new incarnation or, if `is_copy`, a clone. Returns whether it
    /// started.
    pub(super) fn start_duplicate(&mut self, replica: ReplicaId, is_copy: bool) -> bool {
        // During a migration, a duplicate cannot be told apart from a replica that restarted with its first
        // key.
        if self.plan.auth == AuthMode::Migrating || self.replica(DUPLICATE).process.is_some() {
            return false;
        }
        let first = self.replicas[usize::from(replica.0)].process.as_ref().filter(|_| is_copy);
        let copied = first.map(|first| self.network.lock().identity(first.id));
        self.record_fault(if copied.is_some() { "cloned process" } else { "two processes of one replica" });
        let id = self.new_process();
        let settings = self.replicas[usize::from(replica.0)].settings.clone();
        let identity = copied.unwrap_or_else(|| Identity::new(replica, id));
        let process = Process::start(&self.network, &self.plan, &settings, id, DUPLICATE, identity);
        let slot = self.replica(DUPLICATE);
        (slot.process, slot.settings) = (Some(process), settings);
        if !self.network.lock().has(Defect::DuplicateUnknown) {
            self.ledger.duplicates.until.insert(replica, u64::MAX);
        }
        true
    }

    /// Kills the duplicate process or shuts it down gracefully.
    pub(super) fn end_duplicate(&mut self) -> Result<(), Broken> {
        if self.random.once_in(2) {
            return self.crash(DUPLICATE, false);
        }
        self.shut_down(DUPLICATE);
        Ok(())
    }

    /// Records that the duplicate process has exited.
    pub(super) fn duplicate_exited(&mut self) {
        let now = self.now();
        self.ledger.duplicates.until.values_mut().for_each(|until| *until = now.min(*until));
    }

    /// Runs a duplicate without other faults. The original must keep its links, and the duplicate must be
    /// reported by itself and by each replica that it dials.
    pub(super) fn run_with_duplicate(&mut self) -> Result<(), Broken> {
        // Skip the highest replica: it never dials (H-1), and peers dial its configured address.
        let replica = ReplicaId(u8::try_from(self.random.below(usize::from(REPLICAS) - 1)).unwrap());
        // A pong queued behind frames for longer than C-1 allows would let the duplicate take the link.
        if self.plan.is_narrow() || !self.start_duplicate(replica, false) {
            return Ok(());
        }
        let all_reported = |cluster: &mut Self| {
            let now = cluster.now();
            let slots = (replica.0 + 1..=DUPLICATE.0).map(usize::from);
            let mut processes = slots.filter_map(|slot| cluster.replicas[slot].process.as_ref());
            processes.all(|process| cluster.ledger.duplicates.has_reported(process.id, replica, now))
        };
        // Pause the attacker, which could lock the duplicate out: it has no reserved pending slot at its
        // peers.
        let next_attack = std::mem::replace(&mut self.next_attack, u64::MAX);
        let were_reported = self.run_until(self.now() + REPORTED_WITHIN, all_reported)?;
        self.next_attack = next_attack;
        if !were_reported {
            let reported = &self.ledger.duplicates;
            return Err(broken!(
                Duplicates,
                "not every process reported the duplicate of {replica}: {reported:?}"
            ));
        }
        self.record_fault("duplicate reported everywhere");
        let wait = self.random.between(0, 2_000) as u64 * MILLISECOND;
        self.run_until(self.now() + wait, |_| false)?;
        self.end_duplicate()?;
        let is_as_before =
            |cluster: &mut Self| cluster.replica(DUPLICATE).process.is_none() && cluster.is_connected();
        if !self.run_until(self.now() + 10 * SECOND, is_as_before)? {
            return Err(broken!(Duplicates, "{replica} did not recover after its duplicate was stopped"));
        }
        Ok(())
    }
}
