#![doc = include_str!("../README.md")]
//!
//! # Structure
//!
//! ```text
//! Raft ──► Client ──► Cluster ══ link ══ Incoming ──► Network::handle ──► the group's task ──► Raft
//! ```
//!
//! [`Network::handle`] only puts a request into its group's bounded queue, so a stalled group delays no other.

mod admission;
mod client;
mod directory;
mod empty_log;
mod entry;
mod error;
mod group;
mod members;
mod network;
mod pipeline;
mod queue;
mod roster;
mod router;
mod server;
mod shutdown;
mod snapshot;
mod target;
mod time_limit;
mod warnings;
mod wire;

pub use admission::join_as;
pub use client::Client;
pub use directory::{Directory, IdAsSlot, InRecord, Replica};
pub use empty_log::{Discovery, EmptyLogError};
pub use entry::EntryError;
pub use group::Group;
pub use network::Network;
pub use snapshot::{InFile, InMemory, SnapshotBytes};
pub use wire::Encoding;
