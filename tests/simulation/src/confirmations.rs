//! Checks that the reason for the end of a link is true of the frames that were sent on it (C-7, D-14).

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use replink_sim::internals::network::{EndFacts, EndId};
use replink_transport::mesh::{DownReason, Loss};

use super::link_key::Key;
use super::rules::{Broken, broken};

/// Which links continue which, and which have ended with their goodbye.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// For each end of a renewal, the end of the link that it continues.
    continues: BTreeMap<EndId, EndId>,
    /// The same for renewals whose `Up` the embedder has yet to see.
    announced: BTreeMap<Key, EndId>,
    /// The ends that have reported an exchange of goodbyes.
    graceful: BTreeSet<EndId>,
}

impl Confirmations {
    /// Records that the link `key` came up at `end`.
    pub(super) fn up(&mut self, key: Key, end: EndId) {
        self.continues.extend(self.announced.remove(&key).map(|older| (end, older)));
    }

    /// Records that the link at `older` was renewed `by` another, which is at `newer` if it is up.
    pub(super) fn renewed(&mut self, older: EndId, by: Key, newer: Option<EndId>) {
        match newer {
            Some(newer) => self.continues.insert(newer, older),
            None => self.announced.insert(by, older),
        };
    }

    /// Checks the `reason` of the link at `end`, which has goodbyes. `missing` counts the frames of an end
    /// that its peer has not taken.
    pub(super) fn check(
        &mut self,
        end: EndId,
        reason: DownReason,
        facts: &EndFacts,
        missing: impl Fn(EndId) -> usize,
    ) -> Result<(), Broken> {
        let stream = iter::successors(Some(end), |newer| self.continues.get(newer).copied());
        let untaken: usize = stream.map(&missing).sum();
        // The peer's stream ends with its goodbye, which reaches `end` only after the frames before it.
        let has_goodbye = self.graceful.contains(&end.peer())
            && facts.peer_has_ended
            && facts.failed.is_none()
            && missing(end.peer()) == 0;
        match reason {
            DownReason::Ended(_) if untaken > 0 => Err(broken!(
                Goodbyes,
                "{end:?} was told of a complete close, and {untaken} frames are missing"
            )),
            DownReason::Lost(Loss::Unanswered) if untaken == 0 && has_goodbye => Err(broken!(
                Goodbyes,
                "{end:?} was warned, although its peer took every frame and said goodbye"
            )),
            DownReason::Ended(_) | DownReason::Left(_) => {
                self.graceful.insert(end);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use replink_frame::GoodbyeReason;
    use replink_sim::internals::network::ProcessId;
    use replink_transport::mesh::LinkId;

    use super::*;

    #[test]
    fn a_complete_close_covers_the_links_that_it_has_renewed() {
        let [first, second, third] = [1, 2, 3].map(|connection| EndId { connection, side: 0 });
        let key = |link| (ProcessId(1), LinkId(link));
        let mut confirmations = Confirmations::default();
        confirmations.renewed(first, key(2), Some(second));
        confirmations.renewed(second, key(3), None);
        confirmations.up(key(3), third);
        let (ended, facts) = (DownReason::Ended(GoodbyeReason::SHUTDOWN), EndFacts::default());
        assert_eq!(confirmations.check(third, ended, &facts, |_| 0), Ok(()));
        let broken = confirmations.check(third, ended, &facts, |end| usize::from(end == first));
        assert!(broken.unwrap_err().contains("1 frames are missing"));
    }
}
