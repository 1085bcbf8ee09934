//! What whoever sends is promised: that he hears when a full queue has room again, and how many of his frames never went out.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::Key;
use super::network::{EndId, ProcessId};
use super::rules::{Broken, broken};

/// What the embedders have sent, and were told of it.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// Links whose queue was full, and was not said to be empty since.
    waiting: BTreeSet<Key>,
    /// For each frame that was accepted at an end, the bytes of all up to it and with it.
    accepted: BTreeMap<EndId, Vec<u64>>,
    /// Links that are over for their embedder, until their connection is closed; and whether they were taken over.
    ended: BTreeMap<Key, (EndId, bool)>,
    /// How many frames of a link were said not to go out.
    undelivered: BTreeMap<Key, u64>,
}

impl Senders {
    /// A queue took a frame of `size` bytes at `end`.
    pub(super) fn accepted(&mut self, end: EndId, size: u32) {
        let accepted = self.accepted.entry(end).or_default();
        accepted.push(accepted.last().unwrap_or(&0) + u64::from(size));
    }

    /// The queue of a link was full.
    pub(super) fn refused(&mut self, link: Key) {
        self.waiting.insert(link);
    }

    /// It is said to be empty again.
    pub(super) fn drained(&mut self, link: Key) {
        self.waiting.remove(&link);
    }

    /// The queue of `link` is empty, and its process has said all that there was to say.
    pub(super) fn check_room(&self, link: Key) -> Result<(), Broken> {
        if self.waiting.contains(&link) {
            return Err(broken!(Room, "the queue of {link:?} was full, and nobody is told that it is empty"));
        }
        Ok(())
    }

    /// The embedder was told that the link at `end` is over, and no other process goes on with it.
    pub(super) fn ended(&mut self, link: Key, end: EndId, was_taken_over: bool) {
        self.ended.insert(link, (end, was_taken_over));
    }

    /// So many frames of a link are said not to go out.
    pub(super) fn undelivered(&mut self, link: Key, frames: u64) {
        *self.undelivered.entry(link).or_default() += frames;
    }

    /// `process` has said all that there was to say. `written` is how many bytes the socket of an end has taken, once that is
    /// closed. Returns whether frames were lost.
    ///
    /// Handshake, control frames and the overhead of records are among these bytes: so the frames behind them are the least that
    /// can't have gone out.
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
            let told = self.undelivered.remove(&link).unwrap_or(0);
            // What the process before had sealed counts as one.
            if told < if was_taken_over { lost.min(1) } else { lost } {
                return Err(broken!(
                    Losses,
                    "{lost} frames of {link:?} never went out, and {told} are told of"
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
    fn who_waits_is_owed_a_word() {
        let mut senders = Senders::default();
        senders.check_room(LINK).unwrap();
        senders.refused(LINK);
        assert!(senders.check_room(LINK).is_err());
        senders.drained(LINK);
        senders.check_room(LINK).unwrap();
    }

    #[test]
    fn what_no_socket_took_is_told_of() {
        let check = |told, written| {
            let mut senders = Senders::default();
            (0..3).for_each(|_| senders.accepted(END, 300));
            senders.ended(LINK, END, false);
            senders.undelivered(LINK, told);
            senders.check_losses(LINK.0, |_| written).ok()
        };
        assert_eq!(check(0, None), Some(false), "they may go out yet");
        assert_eq!(check(0, Some(900)), Some(false));
        assert_eq!(check(0, Some(899)), None);
        assert_eq!((check(1, Some(300)), check(2, Some(300))), (None, Some(true)));
    }
}
