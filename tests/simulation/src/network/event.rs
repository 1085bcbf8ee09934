//! The events on the network's timeline.

use super::operations::OperationId;
use super::{DriverId, EndId, RESEND, State};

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

impl State {
    pub(super) fn schedule(&mut self, at: u64, event: impl Into<NetEvent>) {
        self.events_scheduled += 1;
        self.timeline.insert((at, self.events_scheduled), event.into());
    }

    pub(super) fn handle_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::Packet(packet) => self.deliver(packet),
            NetEvent::ProbeTimer { end } => self.handle_probe_timer(end),
            NetEvent::Execute(operation) => self.execute(operation),
            NetEvent::Complete(operation) => self.push_completion(operation),
            NetEvent::DnsAnswer { query } => self.answer_query(query),
            NetEvent::SpuriousWake(driver) => self.wake(driver),
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let (connection, sender) = match packet {
            Packet::Data { from } | Packet::Reset { from } | Packet::Probe { from } => {
                (from.connection, from.side)
            }
            // These packets name their receiver, so the sender is the other end.
            Packet::WindowUpdate { end } | Packet::Ack { end, .. } | Packet::ProbeReply { end } => {
                (end.connection, 1 - end.side)
            }
            Packet::Syn { connection } => (connection, 0),
            Packet::SynReply { connection, .. } => (connection, 1),
        };
        let Some(known) = self.connections.get(&connection) else { return };
        let (from, to) = (known.ends[sender].host, known.ends[1 - sender].host);
        if !self.conditions.passes(from, to) {
            let again = self.now + RESEND;
            return self.schedule(again, packet);
        }
        match packet {
            Packet::Data { from } => self.handle_data(from),
            Packet::WindowUpdate { end } => self.report(end, false, true),
            Packet::Syn { connection } => self.handle_syn(connection),
            Packet::SynReply { connection, refused } => self.handle_syn_reply(connection, refused),
            Packet::Reset { from } => self.handle_reset(from.peer()),
            Packet::Ack { end, up_to } => self.handle_ack(end, up_to),
            Packet::Probe { from } => self.handle_probe(from),
            Packet::ProbeReply { end } => self.record_response(end),
        }
    }
}
