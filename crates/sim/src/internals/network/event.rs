//! The events on the network's timeline.

use super::operations::OperationId;
use crate::internals::ids::{DriverId, EndId};

/// An event scheduled for a point in virtual time.
#[derive(Clone, Copy, Debug)]
pub(super) enum NetEvent {
    /// A packet reaches its destination, or is retransmitted later if that direction is blocked.
    Packet(Packet),
    /// The keepalive timer of an end fires.
    ProbeTimer { end: EndId },
    /// A ready operation is executed.
    Execute(OperationId),
    /// An operation's completion becomes visible to its driver.
    Complete(OperationId),
    /// The name server answers a query.
    DnsAnswer { query: u64 },
    /// A driver wakes spuriously.
    SpuriousWake(DriverId),
}

/// A packet in flight.
#[derive(Clone, Copy, Debug)]
pub(super) enum Packet {
    /// Data or a FIN sent by `from`.
    Data { from: EndId },
    /// Tells the sender at `end` that buffer space is available.
    WindowUpdate { end: EndId },
    /// A connection request.
    Syn { connection: u64 },
    /// The answer to a connection request.
    SynReply { connection: u64, refused: bool },
    /// A reset sent by `from`.
    Reset { from: EndId },
    /// Tells the sender at `end` how many bytes were received.
    Ack { end: EndId, up_to: u64 },
    /// A probe sent by `from` to check that the peer host is alive.
    Probe { from: EndId },
    /// The answer to a probe sent by `end`.
    ProbeReply { end: EndId },
}

impl From<Packet> for NetEvent {
    fn from(packet: Packet) -> Self {
        Self::Packet(packet)
    }
}
