//! The errors of a hand-off.

use std::{fmt, io};

use replink_frame::{ClusterId, FrameError, ReplicaId};
use replink_handshake::{IssueError, TicketError};
use thiserror::Error;

use crate::proto::codec::InboundError;
use crate::proto::exchange::EntropyError;

/// An error that ends either the whole transfer or the transfer of one link. Each variant says which.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum HandOffError {
    /// The Unix socket failed. This ends the transfer.
    #[error("the socket between the two processes failed: {0}")]
    Channel(#[source] io::Error),
    /// The other process closed the Unix socket early. This ends the transfer.
    #[error("the other process ended the transfer before it was complete")]
    Closed,
    /// The deadline passed. This ends the transfer.
    #[error("the transfer took too long")]
    TimedOut,
    /// The other process runs as a different user. Nothing was sent.
    #[error(
        "the other process runs as user {found}, this one as {expected}; no link is handed to another user"
    )]
    User {
        /// The effective user ID of this process.
        expected: u32,
        /// The effective user ID of the other process.
        found: u32,
    },
    /// The other process uses a different version of the hand-off format. Nothing was handed off.
    #[error("the other process uses hand-off version {found}, but this release uses version {known}", known = super::VERSION)]
    Version {
        /// The other process's version.
        found: u8,
    },
    /// The predecessor is a different replica or belongs to a different cluster. It was notified and keeps
    /// running.
    #[error("the other process is replica {replica} of cluster {cluster}, and this one is not")]
    Another {
        /// The predecessor's cluster.
        cluster: ClusterId,
        /// The predecessor's replica ID.
        replica: ReplicaId,
    },
    /// The other process sent a malformed or unexpected message. This ends the transfer.
    #[error("the other process sent an invalid hand-off message: {what}")]
    Format {
        /// A description of the problem.
        what: &'static str,
    },
    /// An earlier error ended the transfer.
    #[error("an earlier error ended the transfer")]
    Over,
    /// The operating system could not provide randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// The link's socket failed. The link is closed and the transfer continues.
    #[error("the link's connection failed: {0}")]
    Link(#[source] io::Error),
    /// The link had already failed because of the peer's input. The link is closed and the transfer
    /// continues.
    #[error("the link has ended: {0}")]
    Inbound(#[from] InboundError),
    /// An in-flight receive or send still holds a buffer of the link's codecs. Complete such operations
    /// first. The link is closed and the transfer continues.
    #[error("an in-flight operation still holds one of the link's buffers")]
    Lent,
    /// No ticket could be issued for the link. The link is closed and the transfer continues.
    #[error(transparent)]
    Ticket(#[from] IssueError),
    /// The link's shard was not polled in time to release it. The link is closed and the transfer continues.
    #[error("the link's shard was busy for too long")]
    Late,
    /// A link that was closing, as after a key rotation, did not deliver its backlog in time, and its
    /// replacement is closed. Or the handshake of a new link did not finish in time, although the peer
    /// may have begun to send on it. The transfer continues.
    #[error(
        "a closing link or a handshake with replica {peer} on lane {lane} did not finish in time, so frames may be lost"
    )]
    Unfinished {
        /// The replica at the other end.
        peer: ReplicaId,
        /// The lane that may have lost frames.
        lane: u16,
    },
    /// The successor refused the node, a listener or a link. A refused link is closed. The transfer continues
    /// unless the node was refused.
    #[error("the other process refused it: {0}")]
    Refused(RefusalCode),
}

/// The reason that the successor gives for refusing the node, a link or a listener. Unknown codes are
/// preserved.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, reason = "wraps a wire value")]
pub struct RefusalCode(pub u8);

impl RefusalCode {
    /// The descriptor is missing or of the wrong kind.
    pub const DESCRIPTOR: Self = Self(1);
    /// The link's state is malformed or exceeds the successor's limits.
    pub const STATE: Self = Self(2);
    /// The ticket is invalid, or the successor's configuration does not allow the link.
    pub const TICKET: Self = Self(3);
    /// The successor is a different replica or belongs to a different cluster.
    pub const NODE: Self = Self(4);
}

impl fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::DESCRIPTOR => f.write_str("the descriptor is missing or of the wrong kind"),
            Self::STATE => f.write_str("the state is malformed or exceeds its limits"),
            Self::TICKET => f.write_str("the ticket is invalid under its configuration"),
            Self::NODE => f.write_str("it is another replica, or belongs to another cluster"),
            Self(code) => write!(f, "reason {code}, which this release does not know"),
        }
    }
}

impl fmt::Debug for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RefusalCode({}: {self})", self.0)
    }
}

/// The reason why this process refused a link or listener. The predecessor was notified, and closes a refused
/// link.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum RefusedLink {
    /// The descriptor is missing or unusable.
    #[error(transparent)]
    Descriptor(#[from] DescriptorError),
    /// The link's buffered state is invalid.
    #[error(transparent)]
    State(#[from] StateError),
    /// The ticket is invalid.
    #[error(transparent)]
    Ticket(#[from] TicketError),
}

impl RefusedLink {
    pub(crate) fn refusal(&self) -> RefusalCode {
        match self {
            Self::Descriptor(_) => RefusalCode::DESCRIPTOR,
            Self::State(_) => RefusalCode::STATE,
            Self::Ticket(_) => RefusalCode::TICKET,
        }
    }
}

/// The reason why a received descriptor cannot be used as a link or listener.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum DescriptorError {
    /// The message did not carry exactly one descriptor.
    #[error("expected one descriptor, but received {found}")]
    Count {
        /// The number received. Above two, this is a lower bound.
        found: usize,
    },
    /// A descriptor was sent, but the kernel did not deliver it.
    #[error(
        "the kernel dropped the descriptor because this process has too many open files; raise the limit (ulimit -n, LimitNOFILE=)"
    )]
    Undelivered,
    /// The descriptor is of the wrong kind.
    #[error("the descriptor is not {expected}")]
    Kind {
        /// The expected kind.
        expected: &'static str,
    },
    /// The socket has failed or cannot be inspected.
    #[error("the received socket is unusable: {0}")]
    Io(#[from] io::Error),
}

/// The reason why the state sent with a link is invalid.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StateError {
    /// The state is inconsistent.
    #[error("the link's state is malformed: {what}")]
    Malformed {
        /// A description of the problem.
        what: &'static str,
    },
    /// The state exceeds a limit of this process's configuration.
    #[error("the link's state has {found} {what}; this node's configuration allows {limit}")]
    Limit {
        /// The quantity that is limited.
        what: &'static str,
        /// Its value in the state.
        found: u64,
        /// The maximum allowed.
        limit: u64,
    },
    /// The header of the partly received frame is invalid for this node.
    #[error("the partly received frame is invalid: {0}")]
    Frame(#[from] FrameError),
    /// The state is within the limits, but this process cannot allocate memory for it.
    #[error("cannot allocate {bytes} bytes for the link's state")]
    OutOfMemory {
        /// The size of the failed allocation.
        bytes: u64,
    },
}
