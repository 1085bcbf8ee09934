//! An attacker on the path who edits the stream of records.
//!
//! The attacker has no key. It sees all records of this link in both directions, and those of another link
//! between the same replicas.

use arbitrary::Unstructured;

use super::reference::Reference;
use super::{Reached, sender};
use crate::inbound::pair::Pair;
use crate::mac;
use crate::patch::{self, byte};
use crate::records::{Direction, OVERHEAD};
use crate::wire::Frame;

const EDITS_MAX: u8 = 3;

/// The stream after the attacker's edits.
pub struct Tampering {
    pub bytes: Vec<u8>,
    pub edits: EditCounts,
}

#[derive(Default)]
pub struct EditCounts {
    pub flipped: usize,
    pub dropped: usize,
    pub repeated: usize,
    pub swapped: usize,
    pub spliced: usize,
    pub garbled: usize,
    pub cut: usize,
}

impl EditCounts {
    pub fn count(&self, reached: &mut Reached) {
        reached.flipped += self.flipped;
        reached.dropped += self.dropped;
        reached.repeated += self.repeated;
        reached.swapped += self.swapped;
        reached.spliced += self.spliced;
        reached.garbled += self.garbled;
        reached.cut += self.cut;
    }
}

impl Tampering {
    pub fn read(input: &mut Unstructured<'_>, pair: &Pair, sent: &[u8], honest: &Reference) -> Self {
        let mut records = Vec::new();
        let mut from = 0;
        for end in honest.record_ends() {
            records.push(sent[from..end].to_vec());
            from = end;
        }
        let mut edits = EditCounts::default();
        for _ in 0..byte(input) % (EDITS_MAX + 1) {
            change(input, pair, &mut records, &mut edits);
        }
        Self { bytes: records.concat(), edits }
    }
}

fn change(input: &mut Unstructured<'_>, pair: &Pair, records: &mut Vec<Vec<u8>>, edits: &mut EditCounts) {
    let kind = byte(input);
    let at = usize::from(input.arbitrary::<u16>().unwrap_or(0));
    // `between` is a gap between records or at either end. `first` and `second` are record indices.
    let between = at % (records.len() + 1);
    let (first, fine) = (between.min(records.len().saturating_sub(1)), byte(input));
    let second = if records.is_empty() { 0 } else { (first + usize::from(fine % 4)) % records.len() };
    match kind % 9 {
        8 => {
            let mut frame: Frame = match fine % 4 {
                0 | 1 => sender::reject(pair),
                2 => pair.challenge,
                _ => pair.hello,
            };
            patch::change(input, &mut frame, &[pair.hello, pair.challenge, pair.finish]);
            records.insert(if fine & 4 == 0 { 0 } else { between }, frame.to_vec());
            edits.spliced += 1;
        }
        7 => {
            let len = usize::from(fine % 24);
            let garbage = input.bytes(len).unwrap_or_default().to_vec();
            records.insert(between, garbage);
            edits.garbled += 1;
        }
        _ if records.is_empty() => {}
        0 => {
            let record = &mut records[first];
            let offset = offset_in(record.len(), kind >> 4, input.arbitrary().unwrap_or(0));
            if let Some(byte) = record.get_mut(offset) {
                *byte ^= 1 << (fine % 8);
                edits.flipped += 1;
            }
        }
        1 => {
            records.remove(first);
            edits.dropped += 1;
        }
        2 => {
            let again = records[first].clone();
            records.insert((second + 1).min(records.len()), again);
            edits.repeated += 1;
        }
        3 => {
            records.swap(first, second);
            edits.swapped += usize::from(first != second);
        }
        4 => {
            records[first] = foreign_record(pair, fine, first as u64, &records[first]);
            edits.spliced += 1;
        }
        5 => {
            let record = &mut records[first];
            let len = offset_in(record.len(), kind >> 4, input.arbitrary().unwrap_or(0));
            record.truncate(len);
            records.truncate(first + 1);
            edits.cut += 1;
        }
        // Delete or duplicate some bytes inside a record.
        _ => {
            let record = &mut records[first];
            let from = offset_in(record.len(), kind >> 4, input.arbitrary().unwrap_or(0));
            let to = (from + 1 + usize::from(fine % 20)).min(record.len());
            let some: Vec<u8> = record.drain(from.min(to)..to).collect();
            if fine & 0x80 != 0 {
                let twice = [&some[..], &some].concat();
                record.splice(from..from, twice);
            }
            edits.garbled += 1;
        }
    }
}

/// Chooses an offset in a record: in its length, near the start of its ciphertext, in its tag, or anywhere.
fn offset_in(len: usize, which: u8, at: u16) -> usize {
    let at = usize::from(at);
    let offset = match which % 4 {
        0 => at % 4,
        1 => 4 + at % 32,
        2 => len.saturating_sub(1 + at % 16),
        _ => at * 257 % len.max(1),
    };
    offset.min(len.saturating_sub(1))
}

/// Seals a record with the length of `record` and the right `number`, but for the other direction or another
/// link.
fn foreign_record(pair: &Pair, which: u8, number: u64, record: &[u8]) -> Vec<u8> {
    let plaintext = vec![which; record.len().saturating_sub(OVERHEAD).max(1)];
    let mut direction = match which % 2 {
        0 => pair.records(false),
        _ => Direction::new(mac::subkey(pair.records(true).secret(), "another link"), 0),
    };
    direction.skip_to(number);
    direction.seal(&plaintext)
}
