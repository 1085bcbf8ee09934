//! Errors from issuing and redeeming tickets.

use replink_frame::{ClusterId, KeyId, ReplicaId};
use thiserror::Error;

/// The reason why a ticket could not be issued. The cause lies in the issuing process.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum IssueError {
    /// The two halves do not belong to the same session of this replica.
    #[error("the receiving and the sending half do not belong to the same session of this replica")]
    Halves,
    /// The link received a broken record, so it must not be resumed ([S-3](crate::protocol#s-3)).
    #[error("the link received a broken record and cannot be resumed")]
    Broken,
    /// The session is authenticated and the configuration disables authentication, or the reverse.
    #[error("the link and this node's configuration do not agree whether links are authenticated")]
    Authentication,
    /// The session's key is no longer in the ring.
    #[error("the link uses key {0}, which this node no longer holds")]
    UnknownKey(KeyId),
}

/// The reason why a ticket was refused. The variants are in the order of the checks.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TicketError {
    /// Its length is not [`TICKET_LEN`](crate::TICKET_LEN).
    #[error("a ticket has {expected} bytes, this one has {found}", expected = crate::TICKET_LEN)]
    Length {
        /// The ticket's length, in bytes.
        found: usize,
    },
    /// Another release of this library wrote the ticket in an unsupported format.
    #[error("the ticket has format version {found}, which this release does not know")]
    Format {
        /// The ticket's format version.
        found: u8,
    },
    /// A field has an invalid value.
    #[error("byte {offset} of the ticket, or the field that begins there, has an invalid value")]
    Field {
        /// The offset from the start of the ticket.
        offset: usize,
    },
    /// The session is authenticated and the configuration disables authentication, or the reverse.
    #[error("the link and this node's configuration do not agree whether links are authenticated")]
    Authentication,
    /// The session's key is not in the ring.
    #[error("the link uses key {0}, which this node does not hold")]
    UnknownKey(KeyId),
    /// The ticket was not issued with this key, or not for this socket, payload, transfer and index.
    #[error("the ticket's MAC is wrong: it is forged, modified, replayed, or for another link")]
    Mac,
    /// The configuration requires a higher version, or features that the link lacks.
    #[error("the link lacks the version or the features that the configuration requires")]
    Terms,
    /// The link belongs to another cluster.
    #[error("the link belongs to cluster {found}; this node to {expected}")]
    Cluster {
        /// The local cluster id.
        expected: ClusterId,
        /// The cluster id in the ticket.
        found: ClusterId,
    },
    /// The link belongs to another replica.
    #[error("the link is replica {found}'s; this node is replica {expected}")]
    Replica {
        /// The local replica id.
        expected: ReplicaId,
        /// The replica id in the ticket.
        found: ReplicaId,
    },
    /// This process has not adopted its predecessor's incarnation, so peers would see two different
    /// processes.
    #[error("the link belongs to another incarnation of this replica; adopt that incarnation first")]
    Incarnation,
    /// The peer is not on the roster.
    #[error("the link's peer is replica {0}, which is not on the roster")]
    Roster(ReplicaId),
}
