//! What operators are told: of every peer that stays away, and of the rest no more than somebody can read.

use std::collections::{BTreeMap, VecDeque};

use replink_frame::ReplicaId;

use super::network::{ProcessId, SECOND};
use super::rules::{Broken, broken};

/// What each process has told its operator.
#[derive(Debug, Default)]
pub(super) struct Told {
    /// When it said something within the last minute.
    lines: BTreeMap<ProcessId, VecDeque<u64>>,
    /// When it last said why it has no link with a peer.
    of_peers: BTreeMap<(ProcessId, ReplicaId), u64>,
    /// Since when it has had none.
    missing: BTreeMap<(ProcessId, ReplicaId), u64>,
    /// Configurations that it took, and has not called in force yet.
    reloads: BTreeMap<ProcessId, u32>,
}

/// What was said counts for as long: then it is said again.
const MINUTE: u64 = 60 * SECOND;

/// A peer that stays away is told of within this: an attempt that hangs, the wait before it, and an embedder that is busy.
const TOLD_WITHIN: u64 = 8 * SECOND;

/// Whoever is dialed can't know why nobody comes, and waits this long before it says so.
const ABSENCE: u64 = 30 * SECOND;

/// Lines of one minute. It may have two windows of the node's own limits in it: of each 20 for strangers, 20 for each
/// replica's address, and each cause once that a peer has.
const LINES_MAX: usize = 250;

impl Told {
    /// The operator is told something that somebody else can bring about.
    pub(super) fn line(&mut self, process: ProcessId, now: u64) -> Result<(), Broken> {
        let lines = self.lines.entry(process).or_default();
        while lines.front().is_some_and(|&at| at + MINUTE <= now) {
            lines.pop_front();
        }
        lines.push_back(now);
        if lines.len() > LINES_MAX {
            return Err(broken!(Limits, "{process:?} said {} lines within a minute", lines.len()));
        }
        Ok(())
    }

    /// It was said why there is no link with `peer`. Returns whether that was said before, while there was none.
    pub(super) fn of_peer(&mut self, process: ProcessId, peer: ReplicaId, now: u64) -> bool {
        let before = self.of_peers.insert((process, peer), now);
        let since = self.missing.get(&(process, peer));
        since.zip(before).is_some_and(|(since, before)| before > *since && now >= before + MINUTE)
    }

    /// `process` has a link with `peer`: whatever was before, nobody has to be told of.
    pub(super) fn linked(&mut self, process: ProcessId, peer: ReplicaId) {
        self.missing.remove(&(process, peer));
    }

    /// Whether `process`, which is `replica`, has a link with `peer`. If not, its operator has to know.
    pub(super) fn look(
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
        let told = self.of_peers.get(&key).copied();
        let within = TOLD_WITHIN + if replica < peer { 0 } else { ABSENCE }; // H-1
        if now > since + within && told.is_none_or(|told| now > told + MINUTE + TOLD_WITHIN) {
            return Err(broken!(
                Told,
                "{process:?} has had no link with {peer} since {since} ns, and said so last at {told:?}"
            ));
        }
        Ok(())
    }

    /// `process` has taken a configuration.
    pub(super) fn reload(&mut self, process: ProcessId) {
        *self.reloads.entry(process).or_default() += 1;
    }

    /// `process` says that one is in force.
    pub(super) fn reloaded(&mut self, process: ProcessId) -> Result<(), Broken> {
        match self.reloads.get_mut(&process) {
            Some(left @ 1..) => *left -= 1,
            _ => {
                return Err(broken!(
                    Reloads,
                    "{process:?} says that a configuration is in force that it refused"
                ));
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
    fn who_stays_away_is_told_of_again_and_again() {
        let mut told = Told::default();
        told.look(DIALER, PEER, false, 0).unwrap();
        told.look(DIALER, PEER, false, TOLD_WITHIN).unwrap();
        assert!(told.look(DIALER, PEER, false, TOLD_WITHIN + 1).is_err());
        assert!(!told.of_peer(NODE, PEER, TOLD_WITHIN));
        told.look(DIALER, PEER, false, MINUTE).unwrap();
        assert!(told.look(DIALER, PEER, false, MINUTE + 2 * TOLD_WITHIN + 1).is_err());
        told.look(DIALER, PEER, true, 2 * MINUTE).unwrap();
        told.look(DIALER, PEER, false, 3 * MINUTE).unwrap();
        told.linked(NODE, PEER); // between two looks
        told.look(DIALER, PEER, false, 5 * MINUTE).unwrap();
    }

    #[test]
    fn who_is_to_dial_and_does_not_come_is_told_of_later() {
        let (mut told, acceptor) = (Told::default(), (NODE, ReplicaId(3)));
        told.look(acceptor, PEER, false, 0).unwrap();
        told.look(acceptor, PEER, false, ABSENCE + TOLD_WITHIN).unwrap();
        assert!(told.look(acceptor, PEER, false, ABSENCE + TOLD_WITHIN + 1).is_err());
    }

    #[test]
    fn a_minute_has_so_many_lines() {
        let mut told = Told::default();
        (0..2 * LINES_MAX as u64).for_each(|at| told.line(NODE, at * MINUTE / LINES_MAX as u64).unwrap());
        assert!(told.line(NODE, 2 * MINUTE - 1).is_err());
    }

    #[test]
    fn what_was_refused_is_never_in_force() {
        let mut told = Told::default();
        assert!(told.reloaded(NODE).is_err());
        told.reload(NODE);
        told.reloaded(NODE).unwrap();
        assert!(told.reloaded(NODE).is_err());
    }
}
