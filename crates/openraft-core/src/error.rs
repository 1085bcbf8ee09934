//! [`CallError`]: why an RPC has no response, and how soon openraft should try again.

use std::fmt::Display;
use std::io;

use replink_tokio::{CodecError, ErrorKind, PeerError};
use thiserror::Error;

use crate::wire::Refusal;

#[derive(Error, Debug)]
pub enum CallError {
    #[error("its record has no usable slot and address, or the table of InConfig lacks it")]
    NoSlot,
    #[error("the request cannot be encoded: {0}")]
    Encode(CodecError),
    #[error("{0}")]
    Peer(PeerError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("its reply cannot be decoded: {0}")]
    Decode(CodecError),
    #[error("its response is about other log entries than the request")]
    Mismatch,
    #[error("it gets no heartbeat, because it cannot decode an entry that has not committed")]
    Withheld,
    #[error("the snapshot cannot be sent: {0}")]
    Snapshot(io::Error),
}

/// The kind of error that openraft gets.
///
/// openraft retries at once after `Timeout` or `Network`, which suits a request that was lost on its way.
/// Every other error would only recur, so it becomes `Unreachable`, after which openraft backs off.
pub enum Failure {
    Timeout,
    Network(String),
    Unreachable(String),
}

impl CallError {
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Peer(error) if error.kind() == ErrorKind::Timeout)
    }

    /// Classifies the error of the RPC `action` to the node `target`.
    pub(crate) fn failure(&self, action: impl Display, target: impl Display) -> Failure {
        let message = || format!("{action} to node {target}: {self}");
        let lost = match self {
            Self::Peer(error) if error.may_have_arrived() => Some(error.kind()),
            _ => None,
        };
        match lost {
            Some(ErrorKind::Timeout) => Failure::Timeout,
            Some(ErrorKind::PeerDown) => Failure::Network(message()),
            _ => Failure::Unreachable(message()),
        }
    }
}
