//! Checks that both embedders learn of each gap in the frames of a lane, across all of its links.

use std::collections::{BTreeMap, BTreeSet};

use replink_frame::ReplicaId;
use replink_sim::internals::network::{EndId, ProcessId};

use super::rules::{Broken, broken};

/// One process's side of a lane, with the peer and the lane's number.
pub(super) type Lane = (ProcessId, ReplicaId, u16);

/// What each embedder has sent on its lanes, and whether it has had a reason to doubt them.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The connection on which each lane has last accepted a frame.
    sending_on: BTreeMap<Lane, EndId>,
    /// For each such connection, the one that accepted the frames before its own. It is removed when the
    /// first frame arrives.
    earlier: BTreeMap<EndId, EndId>,
    /// The lanes that have delivered a frame since their last `Down`.
    unbroken: BTreeSet<Lane>,
    /// The links that have been reported as renewed since the last `Down` of their lane.
    renewed: BTreeMap<EndId, Lane>,
    /// The links that have lost frames, although frames of a later link have arrived.
    lost: BTreeSet<EndId>,
}

impl Gaps {
    /// Records that the link at `end` has accepted a frame.
    pub(super) fn accepted(&mut self, lane: Lane, end: EndId) {
        if let Some(earlier) = self.sending_on.insert(lane, end).filter(|&earlier| earlier != end) {
            self.earlier.insert(end, earlier);
        }
    }

    /// Checks a frame from `sender` that `lane` has delivered. `missing` counts the undelivered frames of an
    /// end.
    pub(super) fn delivered(
        &mut self,
        lane: Lane,
        sender: EndId,
        missing: impl Fn(EndId) -> usize,
    ) -> Result<(), Broken> {
        let is_unbroken = !self.unbroken.insert(lane);
        let Some(earlier) = self.earlier.remove(&sender).filter(|&earlier| missing(earlier) > 0) else {
            return Ok(());
        };
        if is_unbroken {
            return Err(broken!(Losses, "{lane:?} skipped {} frames without a Down event", missing(earlier)));
        }
        self.lost.insert(earlier);
        Ok(())
    }

    /// Records a `Down` event.
    pub(super) fn down(&mut self, lane: Lane) {
        self.unbroken.remove(&lane);
        self.renewed.retain(|_, other| *other != lane);
    }

    /// Records a `Renewed` event for the link at `end`.
    pub(super) fn renewed(&mut self, lane: Lane, end: EndId) {
        self.renewed.insert(end, lane);
    }

    /// Forgets a process that has exited, and can be told nothing more.
    pub(super) fn forget(&mut self, process: ProcessId) {
        self.renewed.retain(|_, lane| lane.0 != process);
    }

    /// Checks that no sender still takes a link that has lost frames for renewed. Call it when the cluster
    /// has settled.
    pub(super) fn check_senders(&self) -> Result<(), Broken> {
        match self.renewed.iter().find(|(end, _)| self.lost.contains(end)) {
            Some((end, lane)) => {
                Err(broken!(Losses, "{lane:?} has lost frames on {end:?}, and has seen only renewals since"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_needs_a_down_event_at_each_end() {
        let sender = (ProcessId(1), ReplicaId(1), 0);
        let receiver = (ProcessId(2), ReplicaId(0), 0);
        let [old, new] = [1, 2].map(|connection| EndId { connection, side: 0 });
        let run = |told: &[Lane]| {
            let mut gaps = Gaps::default();
            gaps.accepted(sender, old);
            gaps.delivered(receiver, old, |_| 3)?;
            gaps.renewed(sender, old);
            gaps.accepted(sender, new);
            for &lane in told {
                gaps.down(lane);
            }
            gaps.delivered(receiver, new, |_| 3)?;
            gaps.check_senders()
        };
        assert_eq!(run(&[sender, receiver]), Ok(()));
        assert!(run(&[sender]).unwrap_err().contains("skipped 3 frames"));
        assert!(run(&[receiver]).unwrap_err().contains("only renewals"));
    }
}
