//! A simulated listening socket and the failures that can be injected into it.

use std::collections::VecDeque;

use replink_transport::driver::Token;

use super::{DriverId, ProcessId};

/// A listening socket and its backlog.
#[derive(Debug)]
pub(super) struct Listener {
    pub(super) number: u64,
    /// The number of processes that have it open: two during a hand-off.
    pub(super) holders: usize,
    pub(super) process: Option<ProcessId>,
    pub(super) backlog: VecDeque<u64>,
    pub(super) errors: VecDeque<AcceptError>,
    pub(super) registered_as: Option<(DriverId, Token)>,
}

/// An injected `accept` failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AcceptError {
    /// The process has too many open files.
    OutOfFiles,
    /// The connection was closed before it could be accepted.
    Aborted,
}
