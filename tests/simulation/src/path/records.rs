//! Finds record boundaries in a sealed stream from the length prefixes alone (protocol section 5).

use replink_transport::handshake::KEM_KEY_RECORD_LEN;

use crate::rules::NONCES;

const HEAD_LEN: usize = 4;
const TAG_LEN: usize = 16;
const CIPHERTEXT_MAX: usize = 65_536;

/// Tracks the current record of one direction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Records {
    /// The length prefix of the current record, followed by its tag.
    head_and_tag: [u8; HEAD_LEN + TAG_LEN],
    /// Bytes of the current record seen so far.
    at: usize,
    count: u64,
    /// Whether the first record had the size of an ML-KEM key. A reject may still follow that one (K-6).
    has_kem_key: bool,
    /// Whether a reject was sent instead of the first record (H-9).
    is_reject: bool,
    /// The position at which the last write started.
    before: Position,
}

/// A position within a record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    at: usize,
    /// The record's total length, valid once its prefix is complete.
    len: usize,
}

impl Records {
    /// Consumes `bytes`. For each record that ends in them, calls `record` with its prefix and tag and the
    /// number of bytes that follow it.
    pub(super) fn pass(&mut self, bytes: &[u8], mut record: impl FnMut([u8; HEAD_LEN + TAG_LEN], usize)) {
        self.before = Position { at: self.at, len: self.len() };
        let mut rest = bytes;
        while !rest.is_empty() && !self.is_reject {
            let wanted = if self.at < HEAD_LEN { HEAD_LEN - self.at } else { self.len() - self.at };
            let (part, remaining) = rest.split_at(rest.len().min(wanted));
            rest = remaining;
            self.keep(part);
            self.at += part.len();
            if self.at == HEAD_LEN {
                let len = self.ciphertext_len();
                self.is_reject = self.count <= u64::from(self.has_kem_key) && len == 0;
                self.has_kem_key |= self.count == 0 && self.len() == KEM_KEY_RECORD_LEN;
                assert!(
                    self.is_reject || (1..=CIPHERTEXT_MAX).contains(&len),
                    "{NONCES}: invalid record length {len}: {self:?} (S-3)"
                );
            }
            if self.at > HEAD_LEN && self.at == self.len() {
                record(self.head_and_tag, rest.len());
                self.at = 0;
                self.count += 1;
            }
        }
    }

    /// Returns the position at which the last write started.
    pub(super) fn before(&self) -> Position {
        self.before
    }

    /// Stores the bytes of `part` that belong to the prefix or the tag.
    fn keep(&mut self, part: &[u8]) {
        if self.at < HEAD_LEN {
            self.head_and_tag[self.at..][..part.len()].copy_from_slice(part);
            return;
        }
        let tag_from = self.len() - TAG_LEN;
        let skipped = tag_from.saturating_sub(self.at).min(part.len());
        let tag = &part[skipped..];
        if !tag.is_empty() {
            let offset = HEAD_LEN + (self.at + skipped) - tag_from;
            self.head_and_tag[offset..][..tag.len()].copy_from_slice(tag);
        }
    }

    fn ciphertext_len(&self) -> usize {
        let head = self.head_and_tag.first_chunk().copied().unwrap_or_default();
        u32::from_le_bytes(head) as usize
    }

    fn len(&self) -> usize {
        self.ciphertext_len().saturating_add(HEAD_LEN + TAG_LEN)
    }
}

impl Position {
    /// Whether this is a record boundary.
    pub(super) fn is_between(self) -> bool {
        self.at == 0
    }

    /// Returns the offset of the next record in `bytes`, which start at this position.
    pub(super) fn next_record(self, bytes: &[u8]) -> usize {
        match self.at {
            0 => 0,
            at if at < HEAD_LEN => bytes.len(), // the length is not known yet
            at => (self.len - at).min(bytes.len()),
        }
    }
}
