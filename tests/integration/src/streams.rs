//! Numbered frame streams that share a link. They detect lost, duplicated, corrupted and reordered frames.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use replink_frame::GenericHeader;

use crate::nodes::prepare;
use crate::random::Random;

/// Generates the frames of one stream.
#[derive(Debug)]
pub struct Source {
    stream: u32,
    next: u64,
    random: Random,
    hash: blake3::Hasher,
}

/// Checks the order of the received frames, and keeps a count and a hash for each stream.
#[derive(Debug, Default)]
pub struct Sink(Mutex<BTreeMap<u32, (u64, blake3::Hasher)>>);

/// The number of frames in a stream, and the hash of their bodies.
pub type Sum = (u64, blake3::Hash);

impl Source {
    /// Creates a source. Each sending thread needs its own `stream` number.
    pub fn new(stream: u32, seed: u64) -> Self {
        Self { stream, next: 0, random: Random::new(seed), hash: blake3::Hasher::new() }
    }

    /// Generates the next frame, with a body of at most `body_max` bytes, and counts it as sent.
    pub fn next(&mut self, body_max: usize) -> (GenericHeader, Bytes) {
        let len = self.random.between(0, body_max);
        let body = Bytes::from(self.random.bytes(len));
        self.hash.update(&body);
        let mut header = prepare(self.stream, body.len());
        header.reserved_command[..8].copy_from_slice(&self.next.to_le_bytes());
        self.next += 1;
        (header, body)
    }

    /// Returns the count and hash of the frames generated so far.
    pub fn sum(&self) -> Sum {
        (self.next, self.hash.finalize())
    }
}

impl Sink {
    /// Records a received frame.
    ///
    /// # Panics
    ///
    /// If the frame is not the next in its stream.
    pub fn take(&self, header: &GenericHeader, body: &[u8]) {
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (next, hash) = streams.entry(header.view.get()).or_default();
        let number = u64::from_le_bytes(header.reserved_command[..8].try_into().unwrap());
        assert_eq!(number, *next, "stream {}", header.view);
        *next += 1;
        hash.update(body);
    }

    /// Returns the count and hash of the frames received on `stream`.
    pub fn sum(&self, stream: u32) -> Sum {
        let streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        streams.get(&stream).map_or((0, blake3::hash(b"")), |(count, hash)| (*count, hash.finalize()))
    }

    /// Returns the number of frames received on all streams.
    pub fn frames(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().map(|stream| stream.0).sum()
    }
}
