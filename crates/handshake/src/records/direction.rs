//! The state of one direction: which secret, and which number comes next (S-4).

use super::{Cipher, RecordError};
use crate::key_bytes::{KeyBytes, with_stack_wipe};
use crate::mac::{keyed_in_place, keyed_secret};

/// The number of records between two steps of the key ratchet.
const STEP_RECORDS: u64 = 1 << 10;

/// The first invalid record number.
const NUMBERS_END: u64 = 1 << 63;

/// The label that derives the cipher key and nonce base from a secret.
const RECORD_KEY: &[u8] = b"record key";

/// The ratchet secret and record number of one direction (S-4). It is not `Clone`, so only its owner can use
/// a record number.
pub(super) struct Ratchet {
    secret: KeyBytes,
    /// `key_k || base_k`: the cipher key and the nonce base.
    key: KeyBytes,
    number: u64,
}

impl Ratchet {
    pub(super) fn new(secret: KeyBytes, number: u64) -> Self {
        let key = with_stack_wipe(|| keyed_secret(&secret, &[RECORD_KEY]));
        Self { secret, key, number }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn into_state(self) -> (KeyBytes, u64) {
        (self.secret, self.number)
    }

    /// Returns the cipher for the next record. The cipher is not wiped on drop, so the caller must wipe the
    /// stack.
    pub(super) fn cipher(&self) -> Result<Cipher, RecordError> {
        if self.number >= NUMBERS_END {
            return Err(RecordError::Numbers); // S-4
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
    pub(super) fn advance(&mut self) {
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
