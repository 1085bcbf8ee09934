//! Checks the reported reason for a link's end against what the network and the cluster really did.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_transport::mesh::{DownReason, Loss};

use super::faults::LATE;
use super::network::{Fate, ProcessId, SECOND};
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
}

/// The least time that a peer host must be unresponsive before a link times out. It includes the delay before
/// the first probe.
const OWED: u64 = 19 * SECOND;

/// The longest delay before a shard sees arrived data: both the receive and its completion may be late.
pub(super) const NOTICED: u64 = 2 * LATE.1 as u64;

impl Causes {
    /// Checks the `reason` that `this` process reported for its link to `peer` against the network's `facts`.
    pub(super) fn check(
        &self,
        this: (ProcessId, ReplicaId),
        peer: Option<(ProcessId, ReplicaId)>,
        reason: &DownReason,
        fate: &Fate,
    ) -> Result<(), Broken> {
        let is_true = match reason {
            DownReason::Lost(Loss::Reset) => fate.failed == Some(ErrorKind::ConnectionReset),
            DownReason::Lost(Loss::TimedOut) => {
                fate.failed == Some(ErrorKind::TimedOut) || fate.owes_for >= OWED
            }
            // A shard may be too late to surrender the link to the successor.
            DownReason::Lost(Loss::Unserved) => fate.turned_down || self.handed_over.contains(&this.0),
            DownReason::Lost(Loss::Ended) => fate.peer_has_ended,
            DownReason::Lost(Loss::Silent(silence)) => {
                fate.silent_for + NOTICED >= u64::try_from(silence.as_nanos()).unwrap_or(u64::MAX)
            }
            DownReason::Left(GoodbyeReason::PROTOCOL_VIOLATION) => fate.changed,
            DownReason::Left(said) => self.has(*said, peer),
            DownReason::Ended(said) => self.has(*said, Some(this)),
            DownReason::HandedOver => self.handed_over.contains(&this.0),
            DownReason::Denied(_) => false, // the simulation denies no commands
            // `Tampering` checks violations, and `Ledger` checks superseded links.
            _ => true,
        };
        if is_true {
            Ok(())
        } else {
            Err(broken!(Reasons, "{reason:?} was reported, but the facts are {fate:?} and {self:?}"))
        }
    }

    /// Whether the process `who` had cause to send this goodbye.
    fn has(&self, said: GoodbyeReason, who: Option<(ProcessId, ReplicaId)>) -> bool {
        match said {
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
    use crate::network::Heard;

    /// A past silence does not justify closing a link that is active again.
    #[test]
    fn a_past_silence_does_not_justify_a_timeout() {
        let node = (ProcessId(1), ReplicaId(1));
        let silent = DownReason::Lost(Loss::Silent(Duration::from_millis(2_500)));
        let is_true = |heard: &Heard, now| {
            let fate = Fate { silent_for: heard.silent_for(now - NOTICED, now), ..Fate::default() };
            Causes::default().check(node, None, &silent, &fate).is_ok()
        };
        let mut heard = Heard::default();
        heard.something(SECOND);
        assert!(!is_true(&heard, 2 * SECOND) && is_true(&heard, 4 * SECOND));
        heard.something(4 * SECOND);
        assert!(is_true(&heard, 4 * SECOND), "the report may come slightly late");
        (9..=28).for_each(|half| heard.something(half * SECOND / 2));
        assert!(!is_true(&heard, 14 * SECOND));
    }
}
