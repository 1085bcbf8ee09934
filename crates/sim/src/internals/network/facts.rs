//! The ground truth about a connection, against which the reported reason for a link's end is checked.

use std::io;

/// What really happened at one end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct EndFacts {
    /// The socket error, if the kernel failed the connection.
    pub failed: Option<io::ErrorKind>,
    /// Whether a driver failed to register this end.
    pub registration_failed: bool,
    /// Whether the stream was tampered with.
    pub changed: bool,
    /// Whether the peer's FIN has arrived.
    pub peer_has_ended: bool,
    /// Whether a process that holds this end has shut it down.
    pub is_shut: bool,
    /// The longest recent period without a sign of liveness. See [`Liveness::silent_for`].
    pub silent_for: u64,
    /// Bytes sent by this end that the peer has not read: those in flight, and those that have arrived.
    pub unread: [usize; 2],
    /// Time since the peer host last responded, or 0 if keepalive is off.
    pub unresponsive_for: u64,
}

/// The history of arrivals that count as a sign of liveness at one end.
#[derive(Default, Debug)]
pub struct Liveness {
    /// The time of the last arrival.
    pub last: u64,
    /// Past silences as (duration, end time). Each is longer than all later ones.
    silences: Vec<(u64, u64)>,
}

impl Liveness {
    /// Records an arrival.
    pub fn record(&mut self, now: u64) {
        let silence = if self.last > 0 { now - self.last } else { 0 };
        self.silences.retain(|&(longer, _)| longer > silence);
        self.silences.push((silence, now));
        self.last = now;
    }

    /// Returns the longest silence that lasted until `since` or later, including the current one.
    pub fn silent_for(&self, since: u64, now: u64) -> u64 {
        let longest = self.silences.iter().find(|&&(_, until)| until >= since);
        longest.map_or(0, |&(silence, _)| silence).max(now - self.last)
    }
}
