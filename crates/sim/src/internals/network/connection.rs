//! A simulated TCP connection and its two ends.

use std::io;
use std::net::SocketAddr;

use super::facts::Liveness;
use super::keepalive::Keepalive;
use super::pipe::Pipe;
use crate::internals::ids::{HostId, ProcessId, Registration};

/// The owner and socket state of one end of a connection.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) host: HostId,
    /// `None` for an attacker, and for a connection that has not been accepted.
    pub(crate) process: Option<ProcessId>,
    pub(super) address: SocketAddr,
    pub(super) liveness: Liveness,
    /// Bytes accepted by this end's socket.
    pub(super) written: u64,
    pub(super) registered_as: Option<Registration>,
    /// No process has this end open any more. Arriving data is answered with a reset.
    pub(super) gone: bool,
    /// Other processes that also hold a socket for this end during a hand-off.
    pub(super) others: Vec<ProcessId>,
    /// The last process to receive this end in a hand-off. Its goodbye may arrive after the end has reverted
    /// to the previous owner.
    pub(super) given_to: Option<ProcessId>,
    /// The last socket was dropped. The end closes once it is not registered with a driver either.
    pub(super) dropped: bool,
    /// This end shut down both directions.
    pub(super) shut: bool,
    /// The socket error after a reset or a keepalive timeout.
    pub(super) failed: Option<io::ErrorKind>,
    pub(super) keepalive: Keepalive,
}

impl End {
    pub(super) fn new(host: HostId, process: Option<ProcessId>, address: SocketAddr) -> Self {
        Self {
            host,
            process,
            address,
            liveness: Liveness::default(),
            written: 0,
            registered_as: None,
            gone: false,
            others: Vec::new(),
            given_to: None,
            dropped: false,
            shut: false,
            failed: None,
            keepalive: Keepalive::default(),
        }
    }
}

/// The state of the connection attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Connecting,
    Failed(io::ErrorKind),
    Connected,
}

/// A connection. End 0 dials and end 1 accepts. Pipe `n` carries the bytes that end `n` sends.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) ends: [End; 2],
    pub(super) pipes: [Pipe; 2],
    pub(super) progress: Progress,
}

impl Connection {
    pub(super) fn is_readable(&self, side: usize) -> bool {
        let (end, pipe) = (&self.ends[side], &self.pipes[1 - side]);
        end.failed.is_some() || end.shut || pipe.end_arrived || !pipe.arrived.is_empty()
    }
}
