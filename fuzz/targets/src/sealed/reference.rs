//! The reference result for a stream of records: the frames in its verified records, and the offset at which
//! each becomes available.
//!
//! The stream is sent to the *near* end of a [`Pair`], which is the end under test.

use std::ops::Range;

use super::Reached;
use crate::inbound::pair::{Expected, Fault, Item, Pair};
use crate::records::{CIPHERTEXT_MAX, Opened, RecordFault, STEP};

/// A body of at least this size gets its own allocation if it arrives in pieces.
const LARGE_BODY: usize = 16 * 1024;

/// The length of a frame's header.
const HEADER_LEN: usize = 256;

/// Makes [`Pair::records`] return the keys of the records that the near end receives.
const TO_NEAR: bool = true;

/// What the near end must make of one stream.
pub struct Reference {
    opened: Opened,
    output: Expected,
    /// The error that ends the link, and the number of stream bytes needed to detect it.
    fault: Option<(Fault, usize)>,
    /// The length of the stream in bytes.
    len: usize,
}

impl Reference {
    /// Decodes `stream` for a link whose frames may have up to `limit` bytes.
    pub fn of(pair: &Pair, stream: &[u8], limit: u32) -> Self {
        Self::of_opened(pair, stream, limit, Opened::of(stream, pair.records(TO_NEAR)))
    }

    /// Decodes a `stream` that shares its first `untouched` bytes with this one.
    pub fn of_changed(&self, pair: &Pair, untouched: usize, stream: &[u8], limit: u32) -> Self {
        let opened = self.opened.of_changed(untouched, stream, pair.records(TO_NEAR));
        Self::of_opened(pair, stream, limit, opened)
    }

    fn of_opened(pair: &Pair, stream: &[u8], limit: u32, opened: Opened) -> Self {
        let output = pair.expected_output(&opened.plaintext, limit);
        let fault = match output.fault {
            // A header is checked only once it is complete.
            Some(fault) => Some((fault, opened.needed_for(output.end + HEADER_LEN))),
            None => record_fault(pair, stream, &opened),
        };
        Self { opened, output, fault, len: stream.len() }
    }

    pub fn plaintext(&self) -> &[u8] {
        &self.opened.plaintext
    }

    pub fn items(&self) -> &[Item] {
        &self.output.items
    }

    pub fn fault(&self) -> Option<(Fault, usize)> {
        self.fault
    }

    /// Returns the end offset of each record in the stream.
    pub fn record_ends(&self) -> impl Iterator<Item = usize> {
        self.opened.records.iter().map(|record| record.end)
    }

    /// Whether the stream consists entirely of complete, valid records.
    pub fn ends_whole(&self) -> bool {
        self.opened.fault.is_none() && self.opened.end() == self.len
    }

    /// Whether the stream ends with neither a partial frame nor a partial record.
    pub fn is_at_frame_boundary(&self) -> bool {
        self.output.end == self.opened.plaintext.len() && self.opened.end() == self.len
    }

    /// Returns the number of items that the first `taken` stream bytes complete.
    pub fn ready_in(&self, taken: usize) -> usize {
        self.output.items.partition_point(|item| self.opened.needed_for(item.end()) <= taken)
    }

    /// Returns the number of records that the first `taken` stream bytes complete.
    pub fn records_in(&self, taken: usize) -> usize {
        self.opened.whole_in(taken)
    }

    /// Whether the first `count` items are identical in both streams.
    pub fn same_items(&self, other: &Self, count: usize) -> bool {
        let end = count.checked_sub(1).map_or(0, |last| self.output.items[last].end());
        self.plaintext()[..end] == other.plaintext()[..end]
    }

    /// Records in `reached` which shapes of frames and records the stream has. The test of the corpus
    /// requires each to occur.
    pub fn count(&self, reached: &mut Reached) {
        let mut bodies = Vec::new();
        for item in self.items() {
            match item {
                Item::Frame(range) => {
                    reached.frames += 1;
                    bodies.push(range.start + HEADER_LEN..range.end);
                }
                Item::Control(..) => reached.controls += 1,
            }
        }
        let mut start = 0;
        for record in &self.opened.records {
            count_record(start..record.plaintext_end, &bodies, reached);
            start = record.plaintext_end;
        }
        let has_ratcheted = self.opened.records.len() as u64 >= STEP;
        reached.stepped += usize::from(has_ratcheted);
    }

    /// Records in `reached` how the link ends.
    pub fn count_end(&self, reached: &mut Reached) {
        let is_clear = self.opened.begins_clear;
        let counter = match self.fault {
            None if self.is_at_frame_boundary() => return,
            None => &mut reached.short,
            Some((Fault::Record(RecordFault::Tag), _)) => &mut reached.broken_tag,
            Some((Fault::Record(RecordFault::Length(0)), _)) if !is_clear => &mut reached.late,
            Some((Fault::Record(RecordFault::Length(_)), _)) => &mut reached.broken_length,
            Some((Fault::LateReject(_), _)) => &mut reached.clear_reject,
            Some((Fault::Handshake(_), _)) if is_clear => &mut reached.forged_reject,
            Some((Fault::Handshake(_), _)) => &mut reached.inside,
            Some(_) => &mut reached.frame_fault,
        };
        *counter += 1;
    }
}

/// Records in `reached` how one record lies relative to the frames, because records and frames can end at any
/// offsets.
///
/// `record` and `bodies` are ranges of the plaintext, and `bodies` is in order.
fn count_record(record: Range<usize>, bodies: &[Range<usize>], reached: &mut Reached) {
    reached.full_record += usize::from(record.len() == CIPHERTEXT_MAX);
    reached.tiny_record += usize::from(record.len() == 1);

    // `body` belongs to the frame in which the record ends, or else to the next frame.
    let (earlier, later) = bodies.split_at(bodies.partition_point(|body| body.end < record.end));
    let Some(body) = later.first() else { return };
    let header_start = body.start - HEADER_LEN;
    let ends_inside_header = header_start < record.end && record.end < body.start;
    reached.split_header += usize::from(ends_inside_header);
    reached.split_frame += usize::from(body.contains(&record.end));

    let starts_in_large = |body: &Range<usize>| body.len() >= LARGE_BODY && body.contains(&record.start);
    let is_inside_large_body = starts_in_large(body);
    reached.body_record += usize::from(is_inside_large_body && record.len() >= LARGE_BODY);
    let leaves_large_body = earlier.last().is_some_and(starts_in_large);
    reached.beyond_body += usize::from(leaves_large_body);
}

/// Classifies a record error (S-3). At a dialer, a zero length instead of the first record starts a late
/// reject (H-9).
fn record_fault(pair: &Pair, stream: &[u8], opened: &Opened) -> Option<(Fault, usize)> {
    let (fault, at) = opened.fault?;
    if !(opened.begins_clear && pair.near_dials()) {
        return Some((Fault::Record(fault), at));
    }
    let frame = stream.first_chunk::<HEADER_LEN>()?;
    let is_handshake = matches!(frame[crate::wire::COMMAND], crate::wire::HELLO..=crate::wire::FINISH);
    let is_first = true;
    let fault = if is_handshake { pair.handshake_frame_fault(frame, is_first) } else { Fault::Record(fault) };
    Some((fault, HEADER_LEN))
}
