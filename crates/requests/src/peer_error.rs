//! The errors of the message layer.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use replink_frame::ReplicaId;
use thiserror::Error;

/// The error returned when a message, request or reply fails.
#[derive(Clone)]
pub struct PeerError {
    peer: ReplicaId,
    kind: ErrorKind,
    may_have_arrived: bool,
    /// Whether `peer` is the replica that got the error.
    is_self: bool,
    /// The shard that owns the link, if the peer is down only for the shard that got the error.
    owner: Option<u16>,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

/// The reason for a [`PeerError`].
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The destination is not in the roster, or is this replica.
    #[error("it is not a peer in the roster")]
    UnknownPeer,
    /// There is no link to the peer, or the link failed before the reply arrived. For a `Messenger`, only the
    /// links of its own shard count.
    #[error("the link is down")]
    PeerDown,
    /// The peer is not keeping up. Only the methods that do not wait return this.
    #[error("the send queue is full")]
    QueueFull,
    /// The payload does not fit in one frame of this replica or of the peer, or is urgent and above 16 KiB.
    #[error("the payload exceeds cluster.link.max_frame_size here or at the peer, or 16 KiB if it is urgent")]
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
    /// The peer dropped the request without finishing its reply or its body.
    #[error("it dropped the request without a complete reply or body")]
    Dropped,
    /// The peer could not decode the request, so its handler never saw it.
    #[error("it cannot decode the request")]
    BadRequest,
    /// The peer is shutting down or overloaded, or has removed this replica. Its handler never saw the item.
    #[error("it refused, because it is shutting down or overloaded, or has removed this replica")]
    Refused,
    /// The peer does not read the stream: it asked for a single reply, or has stopped reading.
    #[error("it does not accept a stream, or has stopped reading it")]
    StreamClosed,
    /// This replica's cluster has shut down or handed off.
    #[error("the local replica has stopped")]
    Stopped,
    /// The peer uses only the request tables, which do not accept a request with a streamed body.
    #[error("it uses only the request tables, which do not accept a request with a streamed body")]
    Unsupported,
}

impl PeerError {
    /// Creates an error for a payload that did not reach the peer's application.
    pub(crate) fn undelivered(peer: ReplicaId, kind: ErrorKind) -> Self {
        Self { peer, kind, may_have_arrived: false, is_self: false, owner: None, source: None }
    }

    /// Creates an error for a request that had already been queued.
    pub(crate) fn unanswered(peer: ReplicaId, kind: ErrorKind) -> Self {
        let may_have_arrived = !matches!(kind, ErrorKind::BadRequest | ErrorKind::Refused);
        Self { may_have_arrived, ..Self::undelivered(peer, kind) }
    }

    pub(crate) fn to_self(&self) -> Self {
        Self { is_self: true, ..self.clone() }
    }

    pub(crate) fn with_owner(self, shard: Option<usize>) -> Self {
        Self { owner: shard.and_then(|shard| u16::try_from(shard).ok()), ..self }
    }

    /// Creates the error of a codec. `kind` is [`ErrorKind::Encode`] or [`ErrorKind::Decode`].
    pub(crate) fn from_codec(peer: ReplicaId, kind: ErrorKind, source: Arc<dyn Error + Send + Sync>) -> Self {
        Self {
            may_have_arrived: kind == ErrorKind::Decode,
            source: Some(source),
            ..Self::undelivered(peer, kind)
        }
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
        if self.is_self {
            return write!(
                f,
                "replica {} is this replica, which has no link to itself; handle it locally",
                self.peer
            );
        }
        if let Some(owner) = self.owner {
            return write!(
                f,
                "replica {}: shard {owner} owns the link, and this shard has none; send from that shard, or give each \
                 shard a lane of its own with cluster.link.lanes",
                self.peer
            );
        }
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
        self.source.as_deref().map(|source| source as _)
    }
}
