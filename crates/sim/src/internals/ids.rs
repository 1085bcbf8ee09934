//! The identifiers of hosts, processes, drivers and connections.

use std::net::{Ipv4Addr, SocketAddr};

use replink_frame::ReplicaId;
use replink_transport::driver::Token;

/// A machine that runs a replica or an attacker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HostId(pub u8);

/// One run of a replica, from start to exit. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ProcessId(pub u32);

/// How peers identify a process. A hand-off passes the identity on to the successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub replica: ReplicaId,
    pub incarnation: u64,
}

impl Identity {
    /// Returns a fresh identity for `process`.
    pub fn new(replica: ReplicaId, process: ProcessId) -> Self {
        Self { replica, incarnation: 1_000 + u64::from(process.0) }
    }
}

/// The driver of one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DriverId(pub usize);

/// The driver that watches a socket, and the token under which it does.
pub(crate) type Registration = (DriverId, Token);

/// One end of a connection. Side 0 dialed and side 1 accepted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EndId {
    pub connection: u64,
    pub side: usize,
}

impl EndId {
    /// The other end.
    pub fn peer(self) -> Self {
        Self { side: 1 - self.side, ..self }
    }
}

/// Returns the initial address of `host`.
pub fn address_of(host: HostId) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, host.0.wrapping_add(1)), 7400).into()
}

/// Returns the host that `address` belongs to.
pub fn host_at(address: SocketAddr) -> HostId {
    match address {
        SocketAddr::V4(address) => HostId(address.ip().octets()[3].wrapping_sub(1)),
        SocketAddr::V6(_) => HostId(u8::MAX),
    }
}
