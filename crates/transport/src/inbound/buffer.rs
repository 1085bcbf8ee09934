//! From what has come on a sealed link to the stream of frames (section 5).
//! Memory of a large body that nobody took, for the one that comes next.

use std::mem;

use replink_frame::HEADER_SIZE;
use replink_handshake::{
    RECORD_CIPHERTEXT_MAX, RECORD_HEAD_LEN, RECORD_OVERHEAD, RECORD_TAG_LEN, RecordError, RecordOpener,
};

use super::DIRECT_BODY_MIN;
use crate::memory::{BLOCK_SIZE, Block, BodyMemory, Piece};

/// Room that a receive finds at least behind what is unread, in bytes. A frame that waits here
/// for its rest always fits: it is smaller than a direct body.
const ROOM_MIN: usize = BLOCK_SIZE / 4;
const _: () = assert!(HEADER_SIZE + DIRECT_BODY_MIN <= ROOM_MIN);

/// Bytes that have come and are not yet handed up: `bytes[start..end]`.
///
/// Frames are lent in place. As long as nothing lies here there is no memory here either, unless whoever
/// moves the bytes leaves it.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// All of it is initialized.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl ReadAhead {
    #[cfg(all(feature = "hand-off", target_os = "linux"))]
    /// One that has `unread` already, whose length the caller has bounded.
    pub(super) fn holding(unread: &[u8]) -> Self {
        if unread.is_empty() {
            return Self::default();
        }
        let mut bytes = Vec::with_capacity(BLOCK_SIZE.max(unread.len()));
        bytes.extend_from_slice(unread);
        bytes.resize(bytes.capacity(), 0);
        Self { bytes, start: 0, end: unread.len() }
    }

    #[inline]
    pub(super) fn unread(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    #[inline]
    pub(super) fn consume(&mut self, len: usize) {
        self.start += len;
        debug_assert!(self.start <= self.end);
        if self.is_empty() {
            // Back to the front: a link of small frames stays within a few cache lines.
            (self.start, self.end) = (0, 0);
        }
    }

    /// Where at most `at_most` bytes may be received to.
    #[inline]
    pub(super) fn room(&mut self, at_most: usize) -> &mut [u8] {
        if at_most > 0 {
            self.make_room();
        }
        let limit = self.bytes.len().min(self.end.saturating_add(at_most));
        &mut self.bytes[self.end..limit]
    }

    /// So many bytes were put there.
    pub(super) fn received(&mut self, len: usize) {
        assert!(len <= self.bytes.len() - self.end, "more was received than there was room for");
        self.end += len;
    }

    /// Where the next bytes go.
    pub(super) fn end(&self) -> usize {
        self.end
    }

    /// Gives its memory away, to be taken back with more bytes behind what it has. What is unread can't be
    /// looked at meanwhile.
    pub(super) fn lend(&mut self, at_most: usize) -> Piece {
        let room = self.room(at_most).len();
        Piece { bytes: std::mem::take(&mut self.bytes), filled: self.end, limit: self.end + room }
    }

    /// Whether there is no memory here.
    pub(super) fn is_absent(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Takes memory that was lent, or that is somebody else's and empty.
    pub(super) fn take_back(&mut self, bytes: Vec<u8>) {
        self.bytes = bytes;
    }

    /// The memory, where nothing lies in it and it is a block.
    pub(super) fn give_up(&mut self) -> Option<Block> {
        if self.bytes.len() != BLOCK_SIZE || !self.is_empty() {
            return None;
        }
        Block::from_bytes(std::mem::take(&mut self.bytes))
    }

    /// Lets the memory go, if nothing lies in it.
    pub(super) fn relax(&mut self) {
        if self.is_empty() {
            self.bytes = Vec::new();
        }
    }

    /// Where exactly `len` bytes go, at most as many as a record has (S-3). It takes no more memory than what
    /// comes makes necessary: a link on which little comes has little.
    pub(super) fn room_for(&mut self, len: usize) -> &mut [u8] {
        let unread = self.end - self.start;
        if self.bytes.len() - self.end < len {
            let needed = unread + len;
            if needed <= self.bytes.len() {
                self.move_to_front();
            } else {
                let mut grown = vec![0; needed.next_power_of_two()];
                grown[..unread].copy_from_slice(self.unread());
                (self.bytes, self.start, self.end) = (grown, 0, unread);
            }
        }
        &mut self.bytes[self.end..][..len]
    }

    #[inline]
    fn make_room(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = vec![0; BLOCK_SIZE];
        }
        let unread = self.end - self.start;
        let room = self.bytes.len() - self.end;
        if room >= ROOM_MIN || unread + ROOM_MIN > self.bytes.len() {
            return; // there is room, or the caller has yet to take what is here
        }
        self.move_to_front();
    }

    /// Has what is unread begin where the memory does, so that as much as possible has room behind it.
    #[inline(never)] // seldom
    pub(super) fn move_to_front(&mut self) {
        self.bytes.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
    }
}

/// Where a record of this many bytes has come, the next one is expected to be large as well, and little is received
/// behind it: what is there of the next but one would have to be moved before its rest can be received.
const LARGE_RECORD_MIN: usize = 16 * 1024;

/// What is received behind a large record: control frames and other small ones that come between two.
const BEHIND_LARGE_RECORD: usize = 4 * 1024;

// A record that has come in part always has room for its rest.
const _: () = assert!(RECORD_CIPHERTEXT_MAX + RECORD_OVERHEAD + BEHIND_LARGE_RECORD <= BLOCK_SIZE);

/// Records that have come, and what opens them: one after the other, when nothing of those before is left to
/// be looked at.
pub(super) struct ArrivedRecords {
    opener: RecordOpener,
    /// From the first byte on that is not opened.
    pub(super) ciphertext: ReadAhead,
    /// The ciphertext of the record that was opened last, in bytes.
    last_len: usize,
}

/// What the next bytes are.
pub(super) enum Next {
    /// A record that was opened.
    Opened,
    /// Not here as a whole.
    Incomplete,
    /// What no record begins with, in the place of the first one: 256 bytes or more, of a late reject (H-9).
    Clear,
}

impl ArrivedRecords {
    pub(super) fn new(opener: RecordOpener) -> Self {
        Self { opener, ciphertext: ReadAhead::default(), last_len: 0 }
    }

    /// Most bytes that the next receive should take.
    pub(super) fn wanted(&self) -> usize {
        let unread = self.ciphertext.unread();
        let len = match unread.first_chunk() {
            Some(head) => self.opener.ciphertext_len(*head).unwrap_or(0),
            None => self.last_len,
        };
        if len < LARGE_RECORD_MIN {
            return usize::MAX;
        }
        (len + RECORD_OVERHEAD).saturating_sub(unread.len()) + BEHIND_LARGE_RECORD
    }

    #[cfg(all(feature = "hand-off", target_os = "linux"))]
    pub(super) fn into_parts(self) -> (RecordOpener, Vec<u8>) {
        (self.opener, self.ciphertext.unread().to_vec())
    }

    /// What has come of the next record, where that is little, goes to the front: there is room for all of it then.
    fn incomplete(&mut self) -> Next {
        if self.ciphertext.unread().len() <= BEHIND_LARGE_RECORD {
            self.ciphertext.move_to_front();
        }
        Next::Incomplete
    }

    /// Opens the next record, if it is here as a whole (S-2): into the body under way where that has room for it, else
    /// into `plaintext`, from which the body gets its part. `may_be_clear` says whether a late
    /// reject may come in the place of the first record.
    pub(super) fn open_next(
        &mut self,
        direct: &mut Option<BodyMemory>,
        plaintext: &mut ReadAhead,
        may_be_clear: bool,
    ) -> Result<Next, RecordError> {
        let unread = self.ciphertext.unread();
        let Some((head, behind)) = unread.split_first_chunk::<RECORD_HEAD_LEN>() else {
            return Ok(self.incomplete());
        };
        if *head == [0; RECORD_HEAD_LEN] && may_be_clear && self.opener.number() == 0 {
            return Ok(if unread.len() < HEADER_SIZE { Next::Incomplete } else { Next::Clear });
        }
        let len = self.opener.ciphertext_len(*head)?; // S-3
        let Some((ciphertext, behind)) = behind.split_at_checked(len) else { return Ok(self.incomplete()) };
        let Some(tag) = behind.first_chunk::<RECORD_TAG_LEN>() else { return Ok(self.incomplete()) };
        match direct {
            Some(direct) if direct.room() >= len => {
                self.opener.open(ciphertext, tag, &mut direct.memory[direct.filled..][..len])?;
                let behind = direct.fill_over(len);
                if !behind.is_empty() {
                    plaintext.room_for(behind.len()).copy_from_slice(behind);
                    plaintext.received(behind.len());
                }
            }
            _ => {
                self.opener.open(ciphertext, tag, plaintext.room_for(len))?;
                plaintext.received(len);
                if let Some(direct) = direct {
                    let rest = direct.missing();
                    direct.arrived(&plaintext.unread()[..rest]);
                    plaintext.consume(rest);
                }
            }
        }
        self.ciphertext.consume(len + RECORD_OVERHEAD);
        self.last_len = len;
        Ok(Next::Opened)
    }
}

/// Most bytes that are kept.
const SPARE_MAX: usize = 1024 * 1024;

/// Memory that waits for a body: that of one, and none while another one is under way. So nothing is added to
/// what a link may hold.
#[derive(Default)]
pub(super) struct Spare(Vec<u8>);

impl Spare {
    /// Memory for a body of `len` bytes, a length that was checked; all of it is initialized. It is never
    /// more than twice as large: a body that somebody keeps does not keep much else.
    pub(super) fn room_for(&mut self, len: usize) -> Vec<u8> {
        let mut room = mem::take(&mut self.0);
        if !(len..=len.saturating_mul(2)).contains(&room.capacity()) {
            return vec![0; len];
        }
        room.resize(len, 0);
        room
    }

    /// Nobody needs `buffer` any more.
    pub(super) fn keep(&mut self, buffer: Vec<u8>) {
        if (1..=SPARE_MAX).contains(&buffer.capacity()) {
            self.0 = buffer;
        }
    }

    pub(super) fn clear(&mut self) {
        self.0 = Vec::new();
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn what_fits_is_used_again_and_what_does_not_goes() {
        let mut spare = Spare::default();
        let kept = vec![1; 100_000];
        let address = kept.as_ptr();
        spare.keep(kept);
        let again = spare.room_for(90_000);
        assert_eq!((again.as_ptr(), again.len()), (address, 90_000));
        spare.keep(again);
        assert_eq!(spare.room_for(100_001).capacity(), 100_001);
        assert_eq!(spare.0.capacity(), 0);
        for len in [50_000, SPARE_MAX + 1, 0, 40_000, SPARE_MAX + 1] {
            spare.keep(vec![0; len]);
        }
        assert_eq!(spare.0.capacity(), 40_000);
    }

    #[test]
    fn no_body_gets_memory_that_is_much_too_large() {
        let mut spare = Spare::default();
        spare.keep(vec![0; SPARE_MAX]);
        assert_eq!(spare.room_for(16 * 1024).capacity(), 16 * 1024);
        spare.keep(vec![0; 32 * 1024]);
        assert_eq!(spare.room_for(16 * 1024).capacity(), 32 * 1024);
    }
}
