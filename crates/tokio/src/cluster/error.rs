//! The errors of the cluster API.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use replink_transport::frame::ReplicaId;
use replink_transport::node::{BindError, ReloadError};
use thiserror::Error;

/// The error returned when a message, request or reply fails.
#[derive(Clone)]
pub struct PeerError {
    peer: ReplicaId,
    kind: ErrorKind,
    may_have_arrived: bool,
    source: Option<CodecError>,
}

/// The reason for a [`PeerError`].
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The destination is not in the roster, or is this replica.
    #[error("it is not a peer in the roster")]
    UnknownPeer,
    /// There is no link to the peer, or the link failed before the reply arrived.
    #[error("the link is down")]
    PeerDown,
    /// The peer is not keeping up. Only the methods that do not wait return this.
    #[error("the send queue is full")]
    QueueFull,
    /// The payload does not fit in one frame.
    #[error("the payload exceeds cluster.link.max_frame_size")]
    TooLarge,
    /// The node's command policy does not let this replica's role send it.
    #[error("this replica's role may not send it")]
    NotPermitted,
    /// The codec could not encode the payload.
    #[error("the payload cannot be encoded")]
    Encode,
    /// The codec could not decode the peer's payload.
    #[error("its payload cannot be decoded")]
    Decode,
    /// The request's time limit passed.
    #[error("the request timed out")]
    Timeout,
    /// The peer's handler dropped the request without finishing its reply.
    #[error("it dropped the request without a complete reply")]
    Dropped,
    /// The peer could not decode the request, so its handler never saw it.
    #[error("it cannot decode the request")]
    BadRequest,
    /// The peer is shutting down or overloaded, so its handler never saw the request.
    #[error("it is shutting down or overloaded, and refused the request")]
    Refused,
    /// The requester does not read the streamed reply: it asked for a single reply, has too many streams open,
    /// or has cancelled the request.
    #[error("it does not accept a streamed reply")]
    StreamClosed,
    /// This replica's cluster has shut down or handed off.
    #[error("this replica has stopped")]
    Stopped,
}

impl PeerError {
    /// Creates an error for a payload that did not reach the peer's application.
    pub(super) fn undelivered(peer: ReplicaId, kind: ErrorKind) -> Self {
        Self { peer, kind, may_have_arrived: false, source: None }
    }

    /// Creates an error for a request that had already been queued.
    pub(super) fn unanswered(peer: ReplicaId, kind: ErrorKind) -> Self {
        let may_have_arrived = !matches!(kind, ErrorKind::BadRequest | ErrorKind::Refused);
        Self { peer, kind, may_have_arrived, source: None }
    }

    pub(super) fn encode(peer: ReplicaId, source: CodecError) -> Self {
        Self { source: Some(source), ..Self::undelivered(peer, ErrorKind::Encode) }
    }

    pub(super) fn decode(peer: ReplicaId, source: CodecError) -> Self {
        Self { source: Some(source), ..Self::unanswered(peer, ErrorKind::Decode) }
    }

    /// Returns the replica at the other end.
    pub fn peer(&self) -> ReplicaId {
        self.peer
    }

    /// Returns the reason.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the peer's application may have received the request, or may still receive it. If not,
    /// even a request that is not idempotent can be repeated.
    pub fn may_have_arrived(&self) -> bool {
        self.may_have_arrived
    }
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {}: {}", self.peer, self.kind)?;
        self.source.as_ref().map_or(Ok(()), |source| write!(f, ": {source}"))
    }
}

/// Prints the message, because `main` shows a returned error with `Debug`.
impl fmt::Debug for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for PeerError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_ref().map(|source| &*source.0 as _)
    }
}

/// The error of a [`Codec`](super::Codec).
#[derive(Error, Clone, Debug)]
#[error("{0}")]
pub struct CodecError(Arc<dyn Error + Send + Sync>);

impl CodecError {
    /// Wraps an error or a message.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(error.into().into())
    }
}

/// The error returned when a [`Cluster`](super::Cluster) cannot start.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid, or the port cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The predecessor's links could not be taken over.
    #[cfg(target_os = "linux")]
    #[error(transparent)]
    TakeOver(#[from] replink_transport::node::TakeOverError),
    /// The process is out of file descriptors or threads, or the configured driver cannot run on tokio.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Prints the message, because `main` shows a returned error with `Debug`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error returned when a new configuration or roster is refused. The old one stays in force.
#[derive(Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The roster is invalid, or does not fit the rest of the configuration.
    #[error(transparent)]
    Roster(#[from] replink_transport::ConfigErrors),
    /// The running node cannot adopt the configuration.
    #[error(transparent)]
    Reload(#[from] ReloadError),
}

/// Prints the message, because `main` shows a returned error with `Debug`.
impl fmt::Debug for ReconfigureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
