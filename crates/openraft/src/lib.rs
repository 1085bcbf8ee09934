#![doc = include_str!("../README.md")]
//!
//! # Structure
//!
//! ```text
//! Raft ──► Client ──► Cluster ══ link ══ Incoming ──► Network::handle ──► the group's task ──► Raft
//! ```
//!
//! [`Network::handle`] only puts a request into its group's bounded queue, so a stalled group delays no other.

mod client;
mod directory;
mod entry;
mod error;
mod group;
mod history;
mod local;
mod membership;
mod network;
mod pipeline;
mod queue;
mod router;
mod server;
mod shutdown;
mod snapshot;
mod target;
mod time_limit;
mod warnings;
mod wire;

pub use client::Client;
pub use directory::{Directory, IdAsSlot, InRecord, Replica};
pub use entry::EntryError;
pub use group::Group;
pub use membership::{Discovery, EmptyLogError, join_as};
pub use network::Network;
pub use snapshot::{InFile, InMemory, SnapshotBytes};
pub use wire::Encoding;

/// What `replicated-kv` needs to stay compatible with its releases. This is not part of the public API.
#[doc(hidden)]
pub mod internals {
    pub use crate::local::roster;
    pub use crate::membership::{Founding, Overrides, PeerLog, Verdict, linkable};
}
