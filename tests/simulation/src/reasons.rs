//! Checks the reported reason for a link's end against what the network and the cluster really did.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_sim::internals::network::{EndFacts, EndId, ProcessId, SECOND};
use replink_transport::hand_off::HandOffError;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::LinkDown;

use super::faults::FAULT_LATENESS;
use super::rules::{Broken, broken};

/// The operator actions that justify a goodbye.
#[derive(Debug, Default)]
pub(super) struct Causes {
    /// Processes that were asked to shut down.
    pub(super) stopped: BTreeSet<ProcessId>,
    /// Processes that started a hand-off.
    pub(super) handed_over: BTreeSet<ProcessId>,
    /// Replicas that have dropped an old key.
    pub(super) key_dropped: BTreeSet<ReplicaId>,
    /// Replicas that have removed a peer from their roster.
    pub(super) off_roster: BTreeSet<ReplicaId>,
    /// Replicas that have called `end_link`, each with the peer of that link.
    pub(super) found_fault: BTreeSet<(ReplicaId, ReplicaId)>,
    /// Connections that were shut down when a successor got them.
    pub(super) inherited_shut: BTreeSet<EndId>,
    /// Successors, each with a peer and a lane that its hand-off has reported as unfinished.
    unfinished: BTreeSet<(ProcessId, ReplicaId, u16)>,
}

/// The least time that a peer host must be unresponsive before a link times out. It includes the delay before
/// the first probe.
const UNRESPONSIVE_MIN: u64 = 19 * SECOND;

/// The longest delay before a shard sees arrived data: both the receive and its completion may be late.
pub(super) const NOTICE_DELAY_MAX: u64 = 2 * FAULT_LATENESS.1 as u64;

impl Causes {
    /// Records the losses of a hand-off to `successor`.
    pub(super) fn handle_losses(&mut self, successor: ProcessId, lost: &[HandOffError]) {
        for error in lost {
            if let HandOffError::Unfinished { peer, lane } = *error {
                self.unfinished.insert((successor, peer, lane));
            }
        }
    }

    /// Returns whether `down` only reports that the predecessor of `process` has ended the connection,
    /// because an older link of its lane had not delivered its frames.
    pub(super) fn follows_gap(&self, process: ProcessId, end: EndId, down: &LinkDown) -> bool {
        down.reason == DownReason::Lost(Loss::Ended)
            && self.inherited_shut.contains(&end)
            && self.unfinished.contains(&(process, down.peer.replica, down.peer.lane))
    }

    /// Checks the `reason` that `this` process reported for its link to `peer` against the network's `facts`.
    pub(super) fn check(
        &self,
        this: (ProcessId, ReplicaId),
        peer: Option<(ProcessId, ReplicaId)>,
        reason: &DownReason,
        facts: &EndFacts,
    ) -> Result<(), Broken> {
        let is_valid = match reason {
            DownReason::Lost(Loss::Reset) => facts.failed == Some(ErrorKind::ConnectionReset),
            DownReason::Lost(Loss::TimedOut) => {
                facts.failed == Some(ErrorKind::TimedOut) || facts.unresponsive_for >= UNRESPONSIVE_MIN
            }
            // A shard may be too late to export the link to the successor.
            DownReason::Lost(Loss::Unserved) => {
                facts.registration_failed || self.handed_over.contains(&this.0)
            }
            DownReason::Lost(Loss::Ended) => facts.peer_has_ended,
            DownReason::Lost(Loss::Silent(silence)) => {
                facts.silent_for + NOTICE_DELAY_MAX >= u64::try_from(silence.as_nanos()).unwrap_or(u64::MAX)
            }
            DownReason::Lost(Loss::Unanswered) => self.may_have_said_goodbye(this),
            DownReason::Lost(Loss::EndedByServer) => {
                self.found_fault.iter().any(|&(judge, _)| judge == this.1)
            }
            DownReason::Left(GoodbyeReason::PROTOCOL_VIOLATION) => {
                facts.changed || peer.is_some_and(|(_, judge)| self.found_fault.contains(&(judge, this.1)))
            }
            DownReason::Left(goodbye) => self.has(*goodbye, peer),
            DownReason::Ended(goodbye) => self.has(*goodbye, Some(this)),
            DownReason::HandedOver => self.handed_over.contains(&this.0),
            DownReason::Denied(_) => false, // the simulation denies no commands
            // `Tampering` checks violations, and `Ledger` checks superseded links.
            _ => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err(broken!(Reasons, "{reason:?} was reported, but the facts are {facts:?} and {self:?}"))
        }
    }

    /// Returns whether the process `who` had cause to begin the close of a link.
    fn may_have_said_goodbye(&self, who: (ProcessId, ReplicaId)) -> bool {
        let goodbyes = [GoodbyeReason::SHUTDOWN, GoodbyeReason::KEY_RETIRED, GoodbyeReason::OPERATOR];
        goodbyes.into_iter().any(|goodbye| self.has(goodbye, Some(who)))
    }

    /// Whether the process `who` had cause to send this goodbye.
    fn has(&self, goodbye: GoodbyeReason, who: Option<(ProcessId, ReplicaId)>) -> bool {
        match goodbye {
            // During a hand-off, a link whose key the successor does not accept is closed with `SHUTDOWN`.
            GoodbyeReason::SHUTDOWN => who.is_some_and(|(process, replica)| {
                let is_left_out = self.handed_over.contains(&process) && self.key_dropped.contains(&replica);
                self.stopped.contains(&process) || is_left_out
            }),
            GoodbyeReason::KEY_RETIRED => who.is_some_and(|(_, replica)| self.key_dropped.contains(&replica)),
            GoodbyeReason::OPERATOR => who.is_some_and(|(_, replica)| self.off_roster.contains(&replica)),
            GoodbyeReason::SUPERSEDED => true,
            // The simulation gives no cause for any other goodbye.
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use replink_sim::internals::network::Liveness;

    /// A past silence does not justify closing a link that is active again.
    #[test]
    fn a_past_silence_does_not_justify_a_timeout() {
        let node = (ProcessId(1), ReplicaId(1));
        let silent = DownReason::Lost(Loss::Silent(Duration::from_millis(2_500)));
        let is_valid = |heard: &Liveness, now| {
            let facts =
                EndFacts { silent_for: heard.silent_for(now - NOTICE_DELAY_MAX, now), ..EndFacts::default() };
            Causes::default().check(node, None, &silent, &facts).is_ok()
        };
        let mut heard = Liveness::default();
        heard.record(SECOND);
        assert!(!is_valid(&heard, 2 * SECOND) && is_valid(&heard, 4 * SECOND));
        heard.record(4 * SECOND);
        assert!(is_valid(&heard, 4 * SECOND), "the report may come slightly late");
        (9..=28).for_each(|half| heard.record(half * SECOND / 2));
        assert!(!is_valid(&heard, 14 * SECOND));
    }
}
