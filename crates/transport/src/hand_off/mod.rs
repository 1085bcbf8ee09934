//! Authenticated links from one process to the next one of the same replica, for an upgrade that the
//! peers don't notice (`docs/hand-off.md`). Linux only.
//!
//! The two processes have a connected Unix stream socket between them. Over it the **predecessor** gives
//! each link's socket, what was received and not yet read, what waits to be sent, and a
//! [`Ticket`](crate::handshake::Ticket). The **successor** proves the ticket, with the cluster's key, for
//! the very socket that came with it; only then are there codecs for the link.
//!
//! A link always has one owner. When anything goes wrong with it, its connection is shut down, and the
//! peers make a new one.
//!
//! **The Unix socket must be private.** Session keys go over it. Both ends refuse a process of another
//! user, and that is all they can tell: keep its path in a directory that no other user can enter, or
//! inherit it.
//!
//! Every call blocks, until the deadline given to `begin` at most. The socket is made blocking and its
//! timeouts are set; use it for nothing else until the transfer is over.
//!
//! A node gives away all that it has at once, `Node::take_over` at the other end takes it; with links of one's own:
//!
//! ```no_run
//! use std::os::unix::net::UnixStream;
//! use std::time::Instant;
//!
//! use replink_transport::hand_off::{HandOffError, NodeState, Predecessor, Successor, Taken};
//! use replink_transport::{Endpoint, Inbound, Link, Outbound};
//!
//! /// The process that goes.
//! fn give(
//!     links: Vec<(Link, Inbound, Outbound)>,
//!     endpoint: &Endpoint,
//!     stream: &UnixStream,
//!     deadline: Instant,
//! ) -> Result<(), HandOffError> {
//!     let mut predecessor = Predecessor::begin(stream, endpoint, deadline)?;
//!     for (link, inbound, outbound) in links {
//!         if let Err(error) = predecessor.link(link, inbound, outbound) {
//!             if predecessor.is_over() {
//!                 return Err(error);
//!             } // else only this link is lost
//!         }
//!     }
//!     predecessor.finish()
//! }
//!
//! /// The process that comes. Its endpoint has the incarnation of the one that goes.
//! fn take(
//!     endpoint: impl FnOnce(NodeState) -> Endpoint,
//!     stream: &UnixStream,
//!     deadline: Instant,
//! ) -> Result<Vec<(Link, Inbound, Outbound)>, HandOffError> {
//!     let mut successor = Successor::begin(stream, deadline)?;
//!     let endpoint = endpoint(successor.node());
//!     let mut links = Vec::new();
//!     while let Some(taken) = successor.next(&endpoint)? {
//!         match taken {
//!             Taken::Link { link, inbound, outbound } => links.push((link, inbound, outbound)),
//!             Taken::Listener(listener) => drop(listener),
//!             refused => eprintln!("{refused:?}"),
//!         }
//!     }
//!     Ok(links)
//! }
//! ```

mod channel;
mod error;
pub(crate) mod link_state;
mod message;
#[cfg(feature = "node")]
pub(crate) use link_state as parcel;
mod predecessor;
mod successor;

use replink_frame::{ClusterId, ReplicaId};

pub use error::{DescriptorError, HandOffError, RefusalCode, RefusedLink, StateError};
pub use predecessor::Predecessor;
pub use successor::{Successor, Taken};

/// What peers know the process by, to be taken over before any link is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeState {
    /// The cluster. A successor of another one is refused before it is given anything.
    pub cluster: ClusterId,
    /// The replica, likewise.
    pub replica: ReplicaId,
    /// The random number of the process. The successor builds its [`Endpoint`](crate::Endpoint) with it:
    /// towards the peers it *is* the process before it.
    pub incarnation: u64,
    /// The embedder's software release of the predecessor. The successor may have a newer one, which
    /// later handshakes tell; links taken over keep this one.
    pub release: u32,
}
