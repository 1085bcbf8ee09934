//! The buffer into which a thread encodes its payloads.
//!
//! A serializer does not know its length in advance. A new `Vec` would be reallocated six times on the way to
//! 300 bytes, which costs as much as the encoding. One copy out of a reused buffer is cheaper.

use std::cell::Cell;

use bytes::Bytes;

/// The largest buffer that a thread keeps.
const KEPT_MAX: usize = 64 * 1024;

/// The most memory that is reserved because the last payload needed it.
const PREDICTED_MAX: usize = 2 << 20;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// The capacity for a new buffer, after a large payload has taken the last one along.
    static NEXT_CAPACITY: Cell<usize> = const { Cell::new(0) };
}

/// Passes an empty buffer to `write`, and returns its contents. They retain at most twice their size.
#[inline]
pub(super) fn encode<E>(write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<Bytes, E> {
    // The buffer is taken and not borrowed, because `write` runs the application's code, which may encode
    // too.
    let mut buffer = BUFFER.try_with(Cell::take).unwrap_or_default();
    if buffer.capacity() == 0 {
        buffer.reserve_exact(NEXT_CAPACITY.take());
    }
    write(&mut buffer)?;
    if buffer.capacity() > KEPT_MAX {
        return Ok(give_away(buffer));
    }
    let payload = Bytes::from(Box::<[u8]>::from(buffer.as_slice()));
    buffer.clear();
    let _ = BUFFER.try_with(|kept| kept.set(buffer)); // This fails while the thread exits.
    Ok(payload)
}

fn give_away(buffer: Vec<u8>) -> Bytes {
    let len = buffer.len();
    // The extra eighth lets a slightly longer payload fit too.
    NEXT_CAPACITY.set((len + len / 8).min(PREDICTED_MAX));
    if len < buffer.capacity() / 2 { Bytes::copy_from_slice(&buffer) } else { buffer.into() }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};

    use super::*;

    /// Encodes `len` bytes, and returns the capacity with which the buffer began.
    fn capacity_before(len: usize) -> usize {
        let mut capacity = 0;
        let contents = vec![7; len];
        let payload = encode(|buffer| {
            capacity = buffer.capacity();
            buffer.write_all(&contents)
        });
        let payload = Vec::from(payload.unwrap());
        assert!(payload == contents && payload.capacity() <= 2 * len);
        capacity
    }

    #[test]
    fn a_repeated_size_needs_no_growth_and_no_large_buffer_stays() {
        for len in [300, 60_000, 1 << 20, 10] {
            capacity_before(len);
            assert!(capacity_before(len) >= len);
            assert!(BUFFER.take().capacity() <= KEPT_MAX);
        }
    }

    #[test]
    fn failed_and_nested_encodings_leave_nothing_in_a_payload() {
        encode(|buffer| buffer.write_all(b"failed").and(Err(io::Error::other("refused")))).unwrap_err();
        let outer = encode(|buffer| {
            buffer.write_all(b"outer ")?;
            buffer.write_all(&encode(|buffer| buffer.write_all(b"inner"))?)
        });
        assert_eq!(outer.unwrap(), "outer inner");
    }
}
