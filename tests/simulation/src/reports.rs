//! Checks the reports to operators: every missing peer is reported, and the log volume stays bounded.

use std::collections::{BTreeMap, VecDeque};

use replink_frame::ReplicaId;
use replink_sim::internals::network::{ProcessId, SECOND};

use super::rules::{Broken, broken};

/// The reports that each process has emitted.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The times of the log lines in the last minute.
    lines: BTreeMap<ProcessId, VecDeque<u64>>,
    /// When each process last reported why it has no link to a peer.
    of_peers: BTreeMap<(ProcessId, ReplicaId), u64>,
    /// Since when each process has had no link to a peer.
    missing: BTreeMap<(ProcessId, ReplicaId), u64>,
    /// The number of accepted reloads whose `Reloaded` event is outstanding.
    reloads: BTreeMap<ProcessId, u32>,
}

/// How long a report stays valid before it must be repeated.
const MINUTE: u64 = 60 * SECOND;

/// The deadline for reporting a missing peer. It covers a hanging attempt, its backoff and a busy embedder.
const REPORTED_WITHIN: u64 = 8 * SECOND;

/// How long an acceptor waits before it reports a peer that has not dialed. It cannot know the cause.
const ABSENCE: u64 = 30 * SECOND;

/// The most log lines per minute. A minute can overlap two of the node's rate-limit windows. Each allows 20
/// lines for unknown sources, 20 per replica address, and one per cause and peer.
const LINES_MAX: usize = 250;

impl Reports {
    /// Counts a log line that a remote party can trigger.
    pub(super) fn line(&mut self, process: ProcessId, now: u64) -> Result<(), Broken> {
        let lines = self.lines.entry(process).or_default();
        while lines.pop_front_if(|at| *at + MINUTE <= now).is_some() {}
        lines.push_back(now);
        if lines.len() > LINES_MAX {
            return Err(broken!(Limits, "{process:?} logged {} lines within a minute", lines.len()));
        }
        Ok(())
    }

    /// Records a report of why `peer` has no link. Returns whether it repeats a report from the same outage.
    pub(super) fn of_peer(&mut self, process: ProcessId, peer: ReplicaId, now: u64) -> bool {
        let before = self.of_peers.insert((process, peer), now);
        let since = self.missing.get(&(process, peer));
        since.zip(before).is_some_and(|(since, before)| before > *since && now >= before + MINUTE)
    }

    /// Records that `process` has a link to `peer`, which ends any outage.
    pub(super) fn linked(&mut self, process: ProcessId, peer: ReplicaId) {
        self.missing.remove(&(process, peer));
    }

    /// Checks that `process`, which runs `replica`, either has a link to `peer` or has reported its absence
    /// in time.
    pub(super) fn check_peer(
        &mut self,
        (process, replica): (ProcessId, ReplicaId),
        peer: ReplicaId,
        is_linked: bool,
        now: u64,
    ) -> Result<(), Broken> {
        let key = (process, peer);
        if is_linked {
            self.missing.remove(&key);
            return Ok(());
        }
        let since = *self.missing.entry(key).or_insert(now);
        let last = self.of_peers.get(&key).copied();
        let within = REPORTED_WITHIN + if replica < peer { 0 } else { ABSENCE }; // H-1
        if now > since + within && last.is_none_or(|last| now > last + MINUTE + REPORTED_WITHIN) {
            return Err(broken!(
                Reports,
                "{process:?} has had no link with {peer} since {since} ns, and last reported it at {last:?}"
            ));
        }
        Ok(())
    }

    /// Records that `process` accepted a reload.
    pub(super) fn reload(&mut self, process: ProcessId) {
        *self.reloads.entry(process).or_default() += 1;
    }

    /// Checks that a `Reloaded` event matches an accepted reload.
    pub(super) fn reloaded(&mut self, process: ProcessId) -> Result<(), Broken> {
        match self.reloads.get_mut(&process) {
            Some(left @ 1..) => *left -= 1,
            _ => {
                return Err(broken!(Reloads, "{process:?} reported a reload that it had refused"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: ProcessId = ProcessId(1);
    const DIALER: (ProcessId, ReplicaId) = (NODE, ReplicaId(1));
    const PEER: ReplicaId = ReplicaId(2);

    #[test]
    fn a_missing_peer_must_be_reported_repeatedly() {
        let mut reports = Reports::default();
        reports.check_peer(DIALER, PEER, false, 0).unwrap();
        reports.check_peer(DIALER, PEER, false, REPORTED_WITHIN).unwrap();
        assert!(reports.check_peer(DIALER, PEER, false, REPORTED_WITHIN + 1).is_err());
        assert!(!reports.of_peer(NODE, PEER, REPORTED_WITHIN));
        reports.check_peer(DIALER, PEER, false, MINUTE).unwrap();
        assert!(reports.check_peer(DIALER, PEER, false, MINUTE + 2 * REPORTED_WITHIN + 1).is_err());
        reports.check_peer(DIALER, PEER, true, 2 * MINUTE).unwrap();
        reports.check_peer(DIALER, PEER, false, 3 * MINUTE).unwrap();
        reports.linked(NODE, PEER); // between two checks
        reports.check_peer(DIALER, PEER, false, 5 * MINUTE).unwrap();
    }

    #[test]
    fn an_acceptor_may_report_a_missing_dialer_later() {
        let (mut reports, acceptor) = (Reports::default(), (NODE, ReplicaId(3)));
        reports.check_peer(acceptor, PEER, false, 0).unwrap();
        reports.check_peer(acceptor, PEER, false, ABSENCE + REPORTED_WITHIN).unwrap();
        assert!(reports.check_peer(acceptor, PEER, false, ABSENCE + REPORTED_WITHIN + 1).is_err());
    }

    #[test]
    fn log_lines_per_minute_are_bounded() {
        let mut reports = Reports::default();
        (0..2 * LINES_MAX as u64).for_each(|at| reports.line(NODE, at * MINUTE / LINES_MAX as u64).unwrap());
        assert!(reports.line(NODE, 2 * MINUTE - 1).is_err());
    }

    #[test]
    fn reloaded_requires_an_accepted_reload() {
        let mut reports = Reports::default();
        assert!(reports.reloaded(NODE).is_err());
        reports.reload(NODE);
        reports.reloaded(NODE).unwrap();
        assert!(reports.reloaded(NODE).is_err());
    }
}
