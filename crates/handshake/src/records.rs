//! Record encryption for sealed links (section 5). Each direction has its own secret and record number.

use core::fmt;

use thiserror::Error;

use crate::cipher::{Cipher, TAG_LEN, WrongTag};
use crate::hash::{keyed_in_place, keyed_secret};
use crate::key_bytes::{KeyBytes, with_record_stack_wipe, with_stack_wipe};

/// The maximum ciphertext length of one record ([S-3](crate::protocol#s-3)). The plaintext has the same
/// length.
pub const RECORD_CIPHERTEXT_MAX: usize = 65_536;

/// The size of the length prefix that precedes a record's ciphertext.
pub const RECORD_HEAD_LEN: usize = 4;

/// The size of the authentication tag that follows a record's ciphertext.
pub const RECORD_TAG_LEN: usize = TAG_LEN;

/// The bytes that a record adds to its plaintext.
pub const RECORD_OVERHEAD: usize = RECORD_HEAD_LEN + RECORD_TAG_LEN;

/// The reason why a record could not be sealed or opened. That direction of the link is then unusable.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RecordError {
    /// The length is 0 or above 65,536 ([S-3](crate::protocol#s-3)).
    #[error("broken record: invalid length of {found} bytes")]
    Length {
        /// The length in the record's prefix.
        found: u32,
    },
    /// The tag does not verify: the record was modified, replayed, dropped or injected in transit, or belongs
    /// to another direction or link.
    #[error("broken record: it was modified, replayed, dropped or injected in transit")]
    Tag,
    /// An earlier record failed to open, so this direction accepts no more records
    /// ([S-3](crate::protocol#s-3)).
    #[error("cannot open a record after a broken record")]
    Over,
    /// This direction has run out of record numbers ([S-4](crate::protocol#s-4)).
    #[error("the record numbers of this direction are exhausted")]
    Numbers,
}

/// Encrypts the records of one direction.
///
/// It is not `Clone` and moves with the link, so no record number is used twice ([S-4](crate::protocol#s-4)).
/// It is wiped on drop, and `Debug` shows no keys.
pub struct RecordSealer(Ratchet);

/// Verifies and decrypts the records of one direction. It is wiped on drop, and `Debug` shows no keys.
pub struct RecordOpener {
    direction: Ratchet,
    broken: bool,
}

impl RecordSealer {
    pub(crate) fn new(secret: KeyBytes) -> Self {
        Self::resume(secret, 0)
    }

    /// Resumes at record `number`. `secret` must be the ratchet secret for that record.
    pub(crate) fn resume(secret: KeyBytes, number: u64) -> Self {
        Self(Ratchet::new(secret, number))
    }

    pub(crate) fn into_state(self) -> (KeyBytes, u64) {
        self.0.into_state()
    }

    /// Returns the number of the next record, which is also the count of records sealed.
    pub fn number(&self) -> u64 {
        self.0.number()
    }

    /// Seals the concatenation of `pieces` as the next record, into `record`.
    ///
    /// # Errors
    ///
    /// Returns [`RecordError::Numbers`] if the record numbers are exhausted. Nothing more can be sent on this
    /// link.
    ///
    /// # Panics
    ///
    /// Panics if the pieces total 0 bytes or more than [`RECORD_CIPHERTEXT_MAX`], or if `record` is not
    /// exactly [`RECORD_OVERHEAD`] bytes longer than the pieces.
    pub fn seal<'a>(
        &mut self,
        pieces: impl IntoIterator<Item = &'a [u8]>,
        record: &mut [u8],
    ) -> Result<(), RecordError> {
        let len = record.len().saturating_sub(RECORD_OVERHEAD);
        assert!((1..=RECORD_CIPHERTEXT_MAX).contains(&len), "invalid record length");
        let head = u32::try_from(len).expect("a record length fits in 32 bits").to_le_bytes();
        let (into_head, sealed) = record.split_at_mut(RECORD_HEAD_LEN);
        into_head.copy_from_slice(&head);
        with_record_stack_wipe(|| {
            let cipher = self.0.cipher()?;
            self.0.advance(); // S-4: advance first, so that a caught panic in `pieces` cannot reuse the nonce.
            cipher.seal(pieces, sealed);
            Ok(())
        })
    }
}

impl RecordOpener {
    pub(crate) fn new(secret: KeyBytes) -> Self {
        Self::resume(secret, 0)
    }

    /// Resumes at record `number`. `secret` must be the ratchet secret for that record.
    pub(crate) fn resume(secret: KeyBytes, number: u64) -> Self {
        Self { direction: Ratchet::new(secret, number), broken: false }
    }

    /// Returns `None` after a broken record, because the direction must not be resumed (S-3).
    pub(crate) fn into_state(self) -> Option<(KeyBytes, u64)> {
        (!self.broken).then(|| self.direction.into_state())
    }

    /// Returns the number of the next record, which is also the count of records opened.
    pub fn number(&self) -> u64 {
        self.direction.number()
    }

    /// Decodes a record's length prefix. Call this before reading or allocating for the ciphertext.
    ///
    /// # Errors
    ///
    /// Returns [`RecordError::Length`] if the length is out of range ([S-3](crate::protocol#s-3)).
    pub fn ciphertext_len(&self, head: [u8; RECORD_HEAD_LEN]) -> Result<usize, RecordError> {
        let found = u32::from_le_bytes(head);
        match found as usize {
            len @ 1..=RECORD_CIPHERTEXT_MAX => Ok(len),
            _ => Err(RecordError::Length { found }),
        }
    }

    /// Opens the next record into `plaintext`. If the tag does not verify, `plaintext` is zeroed
    /// ([S-2](crate::protocol#s-2)).
    ///
    /// # Errors
    ///
    /// Returns a [`RecordError`]. After any error, every later call fails ([S-3](crate::protocol#s-3)).
    ///
    /// # Panics
    ///
    /// Panics if `ciphertext` and `plaintext` differ in length.
    pub fn open(
        &mut self,
        ciphertext: &[u8],
        tag: &[u8; RECORD_TAG_LEN],
        plaintext: &mut [u8],
    ) -> Result<(), RecordError> {
        assert_eq!(ciphertext.len(), plaintext.len(), "ciphertext and plaintext must be equally long");
        if self.broken {
            return Err(RecordError::Over);
        }
        self.broken = true; // Cleared below, on success only.
        with_record_stack_wipe(|| {
            let cipher = self.direction.cipher()?;
            cipher.open(ciphertext, tag, plaintext).map_err(|WrongTag| RecordError::Tag)
        })?;
        self.direction.advance();
        self.broken = false;
        Ok(())
    }
}

impl fmt::Debug for RecordSealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordSealer").field("number", &self.number()).finish_non_exhaustive()
    }
}

impl fmt::Debug for RecordOpener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordOpener").field("number", &self.number()).finish_non_exhaustive()
    }
}

/// The number of records between two steps of the key ratchet.
const STEP_RECORDS: u64 = 1 << 10;

/// The first invalid record number.
const NUMBERS_END: u64 = 1 << 63;

/// The label that derives the cipher key and nonce base from a secret.
const RECORD_KEY: &[u8] = b"record key";

/// The ratchet secret and record number of one direction (S-4). It is not `Clone`, so only its owner can use
/// a record number.
struct Ratchet {
    secret: KeyBytes,
    /// `key_k || base_k`: the cipher key and the nonce base.
    key: KeyBytes,
    number: u64,
}

impl Ratchet {
    fn new(secret: KeyBytes, number: u64) -> Self {
        let key = with_stack_wipe(|| keyed_secret(&secret, &[RECORD_KEY]));
        Self { secret, key, number }
    }

    fn number(&self) -> u64 {
        self.number
    }

    fn into_state(self) -> (KeyBytes, u64) {
        (self.secret, self.number)
    }

    /// Returns the cipher for the next record. The cipher is not wiped on drop, so the caller must wipe the
    /// stack.
    fn cipher(&self) -> Result<Cipher, RecordError> {
        if self.number >= NUMBERS_END {
            // S-4: the direction ends before a record number could repeat.
            return Err(RecordError::Numbers);
        }
        let (key, base) = self.key.split_first_chunk().expect("the first 16 of 32 bytes are the key");
        let mut nonce: [u8; 16] = base.try_into().expect("the last 16 of 32 bytes are the nonce base");
        for (byte, number) in nonce.iter_mut().zip(self.number.to_le_bytes()) {
            *byte ^= number;
        }
        Ok(Cipher::new(key, &nonce))
    }

    /// Consumes the current record number. At a step boundary it ratchets the secret immediately, so that the
    /// remaining state cannot decrypt earlier records (S-4, S-5).
    fn advance(&mut self) {
        self.number += 1;
        if self.number.is_multiple_of(STEP_RECORDS) {
            with_stack_wipe(|| {
                // `self.key` serves as scratch space, because the next secret is derived from the current
                // one.
                keyed_in_place(&self.secret, b"record next", &mut self.key);
                self.secret.replace(&self.key);
                keyed_in_place(&self.secret, RECORD_KEY, &mut self.key);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// S-4: the last number is 2^63 - 1, which takes 292 years to reach at one record per nanosecond.
    #[test]
    fn sealing_and_opening_fail_after_the_last_record_number() {
        let (secret, last) = ([7; 32], (1 << 63) - 1);
        let mut sealer = RecordSealer::resume(KeyBytes::new(&secret), last);
        let mut opener = RecordOpener::resume(KeyBytes::new(&secret), last);
        let mut record = [0; RECORD_OVERHEAD + 1];
        sealer.seal([&b"x"[..]], &mut record).unwrap();
        let (ciphertext, tag) = record[RECORD_HEAD_LEN..].split_at(1);
        let (tag, mut plaintext) = (tag.try_into().unwrap(), [0]);
        opener.open(ciphertext, tag, &mut plaintext).unwrap();
        assert_eq!(plaintext, *b"x");
        assert_eq!(opener.open(ciphertext, tag, &mut plaintext), Err(RecordError::Numbers));
        assert_eq!(sealer.seal([&b"x"[..]], &mut record), Err(RecordError::Numbers));
    }

    /// Short and long records take different paths through the cipher, and both must check the tag (S-2).
    #[test]
    fn a_changed_record_of_any_length_is_refused_and_zeroed() {
        use crate::cipher::IN_PLACE_MAX;
        let key = || KeyBytes::new(&[7; 32]);
        for len in [1, IN_PLACE_MAX, IN_PLACE_MAX + 1, RECORD_CIPHERTEXT_MAX] {
            let mut plaintext = alloc::vec![7; len];
            let mut record = alloc::vec![0; RECORD_OVERHEAD + len];
            RecordSealer::new(key()).seal([&plaintext[..]], &mut record).unwrap();
            record[RECORD_HEAD_LEN] ^= 1;

            let (ciphertext, tag) = record[RECORD_HEAD_LEN..].split_last_chunk().unwrap();
            let opened = RecordOpener::new(key()).open(ciphertext, tag, &mut plaintext);
            assert_eq!(opened, Err(RecordError::Tag), "{len} bytes");
            assert!(plaintext.iter().all(|&byte| byte == 0), "{len} bytes");
        }
    }
}
