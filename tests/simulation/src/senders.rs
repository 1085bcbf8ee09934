//! Checks the promises made to senders: `Drained` follows backpressure, and frames that were never sent are
//! reported.

use std::collections::{BTreeMap, BTreeSet};

use replink_sim::internals::network::{EndId, ProcessId};

use super::link_key::Key;
use super::rules::{Broken, broken};

/// The frames that embedders have sent, and the reports that they received about them.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// Links that met backpressure and have not reported `Drained` since.
    waiting: BTreeSet<Key>,
    /// For each end, the cumulative byte count after each accepted frame.
    accepted: BTreeMap<EndId, Vec<u64>>,
    /// Links reported as ended whose losses are not checked yet, with their end and whether they were handed
    /// off.
    ended: BTreeMap<Key, (EndId, bool)>,
    /// The number of frames reported as undelivered on each link.
    undelivered: BTreeMap<Key, u64>,
}

impl Senders {
    /// Records that the queue at `end` accepted a frame of `size` bytes.
    pub(super) fn accepted(&mut self, end: EndId, size: u32) {
        let accepted = self.accepted.entry(end).or_default();
        accepted.push(accepted.last().unwrap_or(&0) + u64::from(size));
    }

    /// Records that the queue of `link` was full.
    pub(super) fn refused(&mut self, link: Key) {
        self.waiting.insert(link);
    }

    /// Records a `Drained` event.
    pub(super) fn drained(&mut self, link: Key) {
        self.waiting.remove(&link);
    }

    /// Checks that `link`, whose queue is empty and whose process is idle, owes no `Drained` event.
    pub(super) fn check_drained(&self, link: Key) -> Result<(), Broken> {
        if self.waiting.contains(&link) {
            return Err(broken!(
                Drained,
                "the queue of {link:?} was full, but emptied without a Drained event"
            ));
        }
        Ok(())
    }

    /// Records that the link at `end` has ended, other than by a hand-off.
    pub(super) fn ended(&mut self, link: Key, end: EndId, was_taken_over: bool) {
        self.ended.insert(link, (end, was_taken_over));
    }

    /// Records a report of undelivered frames.
    pub(super) fn undelivered(&mut self, link: Key, frames: u64) {
        *self.undelivered.entry(link).or_default() += frames;
    }

    /// Checks the loss reports of an idle `process`, and returns whether frames were lost. `written` returns
    /// the bytes accepted by an end's socket, once it is closed.
    ///
    /// That count includes the handshake, control frames and record overhead, so the frames beyond it are a
    /// lower bound on those lost.
    pub(super) fn check_losses(
        &mut self,
        process: ProcessId,
        written: impl Fn(EndId) -> Option<u64>,
    ) -> Result<bool, Broken> {
        let mut has_lost = false;
        let its = self.ended.iter().filter(|(link, _)| link.0 == process);
        let closed: Vec<_> =
            its.filter_map(|(&link, &ended)| Some((link, ended, written(ended.0)?))).collect();
        for (link, (end, was_taken_over), written) in closed {
            self.ended.remove(&link);
            let accepted = self.accepted.remove(&end).unwrap_or_default();
            let lost = accepted.iter().filter(|&&bytes| bytes > written).count() as u64;
            let reported = self.undelivered.remove(&link).unwrap_or(0);
            // The data sealed by the previous process counts as one frame.
            if reported < if was_taken_over { lost.min(1) } else { lost } {
                return Err(broken!(
                    Losses,
                    "{lost} frames of {link:?} were never sent, but only {reported} were reported"
                ));
            }
            has_lost |= lost > 0;
        }
        Ok(has_lost)
    }
}

#[cfg(test)]
mod tests {
    use replink_transport::mesh::LinkId;

    use super::*;

    const LINK: Key = (ProcessId(1), LinkId(1));
    const END: EndId = EndId { connection: 1, side: 0 };

    #[test]
    fn backpressure_must_be_followed_by_drained() {
        let mut senders = Senders::default();
        senders.check_drained(LINK).unwrap();
        senders.refused(LINK);
        assert!(senders.check_drained(LINK).is_err());
        senders.drained(LINK);
        senders.check_drained(LINK).unwrap();
    }

    #[test]
    fn unwritten_frames_must_be_reported() {
        let check = |reported, written| {
            let mut senders = Senders::default();
            (0..3).for_each(|_| senders.accepted(END, 300));
            senders.ended(LINK, END, false);
            senders.undelivered(LINK, reported);
            senders.check_losses(LINK.0, |_| written).ok()
        };
        assert_eq!(check(0, None), Some(false), "the socket is still open");
        assert_eq!(check(0, Some(900)), Some(false));
        assert_eq!(check(0, Some(899)), None);
        assert_eq!((check(1, Some(300)), check(2, Some(300))), (None, Some(true)));
    }
}
