//! One direction of a connection: the bytes in flight, and those that have arrived but are unread.

use std::collections::VecDeque;

use super::keepalive::Acknowledged;

/// A segment in flight.
#[derive(Debug)]
pub(super) enum Item {
    Bytes(Vec<u8>),
    /// The end of the stream.
    Fin,
}

#[derive(Debug)]
pub(super) struct Pipe {
    /// Segments with their arrival times, which never decrease, so bytes stay in order.
    pub(super) in_flight: VecDeque<(u64, Item)>,
    pub(super) bytes_in_flight: usize,
    pub(super) arrived: VecDeque<u8>,
    pub(super) capacity: usize,
    /// Whether the sender has closed this direction.
    pub(super) ended: bool,
    /// Whether the FIN has arrived. The reader sees it after the bytes in `arrived`.
    pub(super) end_arrived: bool,
    /// Whether the sender found the pipe full and is waiting for a window update.
    pub(super) wants_space: bool,
    /// The start of the stream, as captured by an eavesdropper.
    pub(super) captured: Vec<u8>,
    pub(super) acknowledged: Acknowledged,
}

/// Bytes of each direction that an eavesdropper keeps: the handshake and the first frames.
const CAPTURED_MAX: usize = 2048;

impl Pipe {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            arrived: VecDeque::new(),
            capacity,
            ended: false,
            end_arrived: false,
            wants_space: false,
            captured: Vec::new(),
            acknowledged: Acknowledged::default(),
        }
    }

    pub(super) fn free_space(&self) -> usize {
        self.capacity.saturating_sub(self.bytes_in_flight + self.arrived.len())
    }

    /// Puts `bytes` in flight.
    pub(super) fn send(&mut self, bytes: Vec<u8>, arrival: u64) {
        let kept = (CAPTURED_MAX - self.captured.len()).min(bytes.len());
        self.captured.extend_from_slice(&bytes[..kept]);
        self.bytes_in_flight += bytes.len();
        self.acknowledged.sent += bytes.len() as u64;
        self.in_flight.push_back((self.not_before(arrival), Item::Bytes(bytes)));
    }

    /// Puts a FIN in flight.
    pub(super) fn end(&mut self, arrival: u64) {
        self.ended = true;
        self.in_flight.push_back((self.not_before(arrival), Item::Fin));
    }

    pub(super) fn last_arrival(&self) -> u64 {
        self.in_flight.back().map_or(0, |&(at, _)| at)
    }

    fn not_before(&self, arrival: u64) -> u64 {
        arrival.max(self.last_arrival())
    }

    /// Removes and returns the segments that are due at `now`. The caller delivers them.
    pub(super) fn land(&mut self, now: u64) -> Vec<Item> {
        let mut landed = Vec::new();
        while let Some((_, item)) = self.in_flight.pop_front_if(|(at, _)| *at <= now) {
            if let Item::Bytes(bytes) = &item {
                self.bytes_in_flight -= bytes.len();
            }
            landed.push(item);
        }
        landed
    }

    /// Discards everything that has not arrived.
    pub(super) fn lose_in_flight(&mut self) {
        self.in_flight.clear();
        self.bytes_in_flight = 0;
    }

    /// Returns the size of the receive buffer in bytes.
    pub(super) fn window(&self) -> usize {
        (self.capacity / 2).max(1)
    }

    /// Returns the stream offset up to which bytes have entered the receive buffer.
    pub(super) fn reached(&self) -> u64 {
        self.acknowledged.read + self.arrived.len().min(self.window()) as u64
    }
}
