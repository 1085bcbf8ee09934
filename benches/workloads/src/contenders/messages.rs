//! Numbered messages for the contenders whose APIs take one `Bytes` payload.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::payload;

/// Numbered messages of one size, which are as cheap to produce as those of the other contenders.
///
/// These APIs have no header field for the sequence number, and writing it into a new payload would add an
/// allocation and a copy. So the messages are overlapping slices of one buffer, whose first byte is the
/// number modulo 256.
pub(super) struct Messages(Box<[Bytes; 256]>);

impl Messages {
    pub(super) fn new(size: usize) -> Self {
        let len = size_of::<u64>() + size;
        let buffer = payload(256 + len);
        Self(Box::new(std::array::from_fn(|start| buffer.slice(start..start + len))))
    }

    #[inline]
    pub(super) fn get(&self, sequence: u64) -> &Bytes {
        &self.0[usize::from(sequence.to_le_bytes()[0])]
    }
}

/// Checks that `message` has the number `sequence`, and returns the length of the rest.
#[inline]
pub(super) fn check(message: &[u8], sequence: u64) -> Result<usize> {
    let (number, body) = message.split_first_chunk::<8>().context("a message is too short")?;
    ensure!(number[0] == sequence.to_le_bytes()[0], "message {sequence} is missing");
    Ok(body.len())
}
