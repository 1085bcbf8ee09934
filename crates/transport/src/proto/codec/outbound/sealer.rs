//! Encrypts outgoing frames into records (protocol section 5).

use std::collections::VecDeque;

use replink_frame::HEADER_SIZE;
use replink_handshake::{RECORD_CIPHERTEXT_MAX, RECORD_OVERHEAD, RecordError, RecordSealer};

use crate::proto::memory::{Records, SendBatch};

/// The most record bytes that are sealed ahead of the socket: eight full-size records. With fewer, the
/// receiver runs dry and must be woken for every write. With more, the data leaves the L2 cache before the
/// kernel copies it.
///
/// Four records halve the throughput. Sixteen gain a little with 64 KiB frames, but hand-off format 3 carries
/// at most eight, and sealed records cannot be taken back.
pub(crate) const SEALED_MAX: usize = 8 * (RECORD_CIPHERTEXT_MAX + RECORD_OVERHEAD);

/// The size from which a segment starts a new record, so that the receiver can decrypt it directly into the
/// body's buffer. Only the next header may follow it in the same record.
const OWN_RECORD_MIN: usize = 16 * 1024;

/// A link's record sealer and its unwritten records. A record is sealed exactly once and then sent unchanged
/// (S-4).
pub(super) struct RecordWriter {
    sealer: RecordSealer,
    /// `None` while the buffer is lent out or not allocated.
    records: Option<Box<Records>>,
    /// One entry for each record that is not fully written.
    lens: VecDeque<RecordLens>,
}

/// The byte counts of one record.
struct RecordLens {
    /// The record bytes that remain to be written.
    unwritten: usize,
    /// The frame bytes that the record contains.
    plaintext: usize,
}

impl RecordWriter {
    pub(super) fn new(sealer: RecordSealer) -> Self {
        Self { sealer, records: None, lens: VecDeque::new() }
    }

    /// Returns whether all sealed records have been written.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.lens.is_empty()
    }

    /// Returns the unwritten record bytes.
    #[inline]
    pub(super) fn waiting(&self) -> &[u8] {
        self.records.as_ref().map_or(&[], |records| records.waiting())
    }

    /// Seals bytes from the front of `frames` and removes them. Does nothing while earlier records are
    /// unwritten.
    pub(super) fn seal_next(&mut self, frames: &mut SendBatch) -> Result<(), RecordError> {
        if !self.lens.is_empty() {
            return Ok(());
        }
        let records = self.records.get_or_insert_default();
        records.clear();
        // S-1: a record never waits for more data.
        while !frames.is_empty() {
            let len = next_record_len(frames);
            let unwritten = len + RECORD_OVERHEAD;
            if records.to + unwritten > SEALED_MAX {
                break;
            }
            let sealed = records.to;
            let record = records.add(unwritten);
            let result = match frames.only() {
                Some(bytes) => self.sealer.seal([&bytes[..len]], record),
                None => self.sealer.seal(frames.first(len), record),
            };
            if let Err(error) = result {
                records.to = sealed; // discard the failed record, which must not be sent
                return Err(error);
            }
            frames.advance(len);
            self.lens.push_back(RecordLens { unwritten, plaintext: len });
        }
        Ok(())
    }

    /// Lends out the unwritten records until [`RecordWriter::take_back`].
    pub(super) fn lend(&mut self) -> SendBatch {
        SendBatch { records: self.records.take(), ..SendBatch::default() }
    }

    /// Takes back the lent buffer. Report the bytes written separately, with [`RecordWriter::count_written`].
    pub(super) fn take_back(&mut self, batch: SendBatch) {
        self.records = batch.records;
    }

    /// Marks `len` bytes of [`RecordWriter::waiting`] as written. Returns the frame bytes in the records that
    /// this completes.
    #[inline]
    pub(super) fn advance(&mut self, len: usize) -> usize {
        if len > 0 {
            self.records.as_mut().expect("sent more bytes than the batch holds").advance(len);
        }
        self.count_written(len)
    }

    /// Accounts for `len` written bytes without advancing the buffer. Returns the frame bytes in the
    /// completed records.
    #[inline]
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

    /// Frees the buffer if it is empty.
    pub(super) fn relax(&mut self) {
        if self.lens.is_empty() {
            self.records = None;
        }
    }
}

/// Returns how many bytes of `frames` go into the next record.
///
/// A record takes as much as fits, but ends before a large body. The receiver then has the header first, and
/// can decrypt the body directly into its final buffer. The following header joins the body's last record if
/// it fits.
fn next_record_len(frames: &SendBatch) -> usize {
    if frames.ready.is_empty() {
        return (frames.staging.len() - frames.staged_from).min(RECORD_CIPHERTEXT_MAX);
    }
    let mut len = 0;
    let mut segments = frames.iter().peekable();
    while let Some(segment) = segments.next() {
        if segment.len() >= OWN_RECORD_MIN {
            let is_header = |next: &&[u8]| next.len() == HEADER_SIZE;
            let with_next = segment.len() + segments.next_if(is_header).map_or(0, <[u8]>::len);
            return match len {
                0 if with_next <= RECORD_CIPHERTEXT_MAX => with_next,
                0 => segment.len().min(RECORD_CIPHERTEXT_MAX),
                before => before,
            };
        }
        len += segment.len();
        if len >= RECORD_CIPHERTEXT_MAX {
            return RECORD_CIPHERTEXT_MAX;
        }
    }
    len
}

#[cfg(all(feature = "hand-off", target_os = "linux"))]
mod hand_off {
    use super::{RecordLens, RecordSealer, RecordWriter, Records};

    impl RecordWriter {
        /// Returns the frame bytes in records that are not fully written.
        pub(in crate::proto::codec::outbound) fn plaintext_len(&self) -> usize {
            self.lens.iter().map(|record| record.plaintext).sum()
        }

        /// Returns the sealer and the unwritten ciphertext.
        pub(in crate::proto::codec::outbound) fn into_parts(self) -> (RecordSealer, Vec<u8>) {
            let ciphertext = self.waiting().to_vec();
            (self.sealer, ciphertext)
        }

        /// Queues `ciphertext` from another process to be written first. Its frame boundaries are unknown, so
        /// it is accounted for by its own length.
        pub(in crate::proto::codec::outbound) fn resume_with(&mut self, ciphertext: Vec<u8>) {
            let unwritten = ciphertext.len();
            self.records = Some(Box::new(Records { bytes: ciphertext, from: 0, to: unwritten }));
            self.lens.push_back(RecordLens { unwritten, plaintext: unwritten });
        }
    }
}
