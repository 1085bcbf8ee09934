//! One virtual connection.

use std::io;
use std::net::SocketAddr;

use replink_transport::driver::Token;

use super::acknowledging::Answers;
use super::fate::Heard;
use super::pipe::Pipe;
use super::{DriverId, HostId, ProcessId};

/// Who is at one end, and what is left of it.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) host: HostId,
    /// `None` for an attacker, and for a connection that nobody has accepted.
    pub(crate) process: Option<ProcessId>,
    pub(super) address: SocketAddr,
    pub(super) heard: Heard,
    /// Bytes that its socket has taken.
    pub(super) written: u64,
    pub(super) watched: Option<(DriverId, Token)>,
    /// The end is in nobody's hands any more: what arrives is answered with a reset.
    pub(super) gone: bool,
    /// Processes that have a socket of it besides: one is being given it, or has given it away.
    pub(super) others: Vec<ProcessId>,
    /// The last process that was given it by another one. What that has said may come when it is the other's alone again.
    pub(super) given_to: Option<ProcessId>,
    /// Its last socket was dropped: it is closed when no driver has it either.
    pub(super) dropped: bool,
    /// Ended in both directions by this end.
    pub(super) shut: bool,
    /// Why it is no more: by a reset, or because nobody answered.
    pub(super) failed: Option<io::ErrorKind>,
    pub(super) answers: Answers,
}

impl End {
    pub(super) fn new(host: HostId, process: Option<ProcessId>, address: SocketAddr) -> Self {
        Self {
            host,
            process,
            address,
            heard: Heard::default(),
            written: 0,
            watched: None,
            gone: false,
            others: Vec::new(),
            given_to: None,
            dropped: false,
            shut: false,
            failed: None,
            answers: Answers::default(),
        }
    }
}

/// How far the attempt to connect has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Connecting,
    Failed(io::ErrorKind),
    Connected,
}

/// End 0 connected, end 1 accepts. Pipe `n` carries what end `n` sends.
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
