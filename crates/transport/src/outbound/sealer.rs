//! Sealing what goes out (section 5).

use std::collections::VecDeque;

use replink_frame::HEADER_SIZE;
use replink_handshake::{RECORD_CIPHERTEXT_MAX, RECORD_OVERHEAD, RecordError, RecordSealer};

use crate::memory::{Records, SendBatch};

/// Most bytes of records that are sealed before they are written, and that wait where the socket does not take them:
/// eight of the largest. With fewer the receiver is done before the next ones are sealed, sleeps, and has to be woken
/// for each write; more leave the processor's second-level cache before the system copies them.
pub(crate) const SEALED_MAX: usize = 8 * (RECORD_CIPHERTEXT_MAX + RECORD_OVERHEAD);

/// Pieces from this size on, in bytes, are bodies that the receiver opens into the memory where they stay: their
/// records have nothing in front of them, and behind them no more than the header of the next one.
const OWN_RECORD_MIN: usize = 16 * 1024;

/// What seals the records of a link, and those that are not written yet. They are sent as they are, and never
/// sealed again (S-4).
pub(super) struct Sealing {
    sealer: RecordSealer,
    /// None while it is lent.
    records: Option<Box<Records>>,
    /// Of each record that is not wholly written.
    lens: VecDeque<RecordLens>,
}

/// Bytes of a record.
struct RecordLens {
    /// That are not written.
    unwritten: usize,
    /// Of frames.
    plaintext: usize,
}

impl Sealing {
    pub(super) fn new(sealer: RecordSealer) -> Self {
        Self { sealer, records: None, lens: VecDeque::new() }
    }

    /// Whether all that was sealed is written.
    pub(super) fn is_empty(&self) -> bool {
        self.lens.is_empty()
    }

    /// What is to be written.
    pub(super) fn waiting(&self) -> &[u8] {
        self.records.as_ref().map_or(&[], |records| records.waiting())
    }

    /// If all that was sealed before is written, seals what comes first of `frames`, and takes it from there.
    pub(super) fn seal_next(&mut self, frames: &mut SendBatch) -> Result<(), RecordError> {
        if !self.lens.is_empty() {
            return Ok(());
        }
        let records = self.records.get_or_insert_default();
        records.clear();
        loop {
            let len = next_record_len(frames);
            let unwritten = len + RECORD_OVERHEAD;
            if len == 0 || records.to + unwritten > SEALED_MAX {
                break; // S-1: no record waits for more
            }
            let sealed = records.to;
            if let Err(error) = self.sealer.seal(frames.first(len), records.add(unwritten)) {
                records.to = sealed; // what is behind that never goes out
                return Err(error);
            }
            frames.advance(len);
            self.lens.push_back(RecordLens { unwritten, plaintext: len });
        }
        Ok(())
    }

    /// Gives what is to be written away; [`Sealing::take_back`] brings it back.
    pub(super) fn lend(&mut self) -> SendBatch {
        SendBatch { records: self.records.take(), ..SendBatch::default() }
    }

    /// Takes back what was lent. What is written of it is counted by [`Sealing::count_written`].
    pub(super) fn take_back(&mut self, batch: SendBatch) {
        self.records = batch.records;
    }

    /// The first `len` bytes of [`Sealing::waiting`] are written; how many bytes of frames were completed by that.
    pub(super) fn advance(&mut self, len: usize) -> usize {
        if len > 0 {
            self.records.as_mut().expect("more was sent than there was").advance(len);
        }
        self.count_written(len)
    }

    /// So many bytes are written; how many bytes of frames were completed by that.
    pub(super) fn count_written(&mut self, len: usize) -> usize {
        let (mut left, mut completed) = (len, 0);
        while let Some(first) = self.lens.front_mut() {
            if left < first.unwritten {
                first.unwritten -= left;
                break;
            }
            left -= first.unwritten;
            completed += first.plaintext;
            self.lens.pop_front();
        }
        completed
    }

    /// Lets the memory go, if nothing lies in it.
    pub(super) fn relax(&mut self) {
        if self.lens.is_empty() {
            self.records = None;
        }
    }
}

/// How many bytes of `frames` the next record seals: all, up to its limit, but what comes before a large body has
/// records of its own. So the receiver knows its header before, and opens it to where it stays; the header of the next
/// one, which it then needs, goes along.
fn next_record_len(frames: &SendBatch) -> usize {
    let mut len = 0;
    let mut pieces = frames.iter().peekable();
    while let Some(piece) = pieces.next() {
        if piece.len() >= OWN_RECORD_MIN {
            let is_header = |next: &&[u8]| next.len() == HEADER_SIZE;
            let with_next = piece.len() + pieces.next_if(is_header).map_or(0, <[u8]>::len);
            return match len {
                0 if with_next <= RECORD_CIPHERTEXT_MAX => with_next,
                0 => piece.len().min(RECORD_CIPHERTEXT_MAX),
                before => before,
            };
        }
        len += piece.len();
        if len >= RECORD_CIPHERTEXT_MAX {
            return RECORD_CIPHERTEXT_MAX;
        }
    }
    len
}

#[cfg(all(feature = "hand-off", target_os = "linux"))]
mod carried {
    use super::{RecordLens, RecordSealer, Records, Sealing};

    impl Sealing {
        /// Bytes of frames in records that are not wholly written.
        pub(in crate::outbound) fn plaintext_len(&self) -> usize {
            self.lens.iter().map(|record| record.plaintext).sum()
        }

        /// What goes on elsewhere: ciphertext as it is.
        pub(in crate::outbound) fn into_parts(self) -> (RecordSealer, Vec<u8>) {
            let ciphertext = self.waiting().to_vec();
            (self.sealer, ciphertext)
        }

        /// Has `ciphertext` be written first. Which frames are in it was known elsewhere: here it counts as it
        /// is.
        pub(in crate::outbound) fn resume_with(&mut self, ciphertext: Vec<u8>) {
            let unwritten = ciphertext.len();
            self.records = Some(Box::new(Records { bytes: ciphertext, from: 0, to: unwritten }));
            self.lens.push_back(RecordLens { unwritten, plaintext: unwritten });
        }
    }
}
