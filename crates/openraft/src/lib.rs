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
mod empty_log;
mod error;
mod group;
mod network;
mod pipeline;
mod roster;
mod server;
mod snapshot;
mod time_limit;
mod warnings;
mod wire;

pub use client::Client;
pub use directory::{Directory, IdAsSlot, InRecord, Replica};
pub use empty_log::{Discovery, EmptyLogError};
pub use group::Group;
pub use network::Network;
pub use roster::join_as;
pub use snapshot::{InFile, InMemory, SnapshotBytes};
pub use wire::Encoding;
