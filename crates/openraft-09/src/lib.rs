#![doc = include_str!("../README.md")]

mod client;
mod directory;
mod group;
mod local;
mod network;
mod service;
mod snapshot;
mod version;

pub use client::Client;
pub use directory::{Directory, IdAsSlot, InRecord};
pub use group::Group;
pub use network::Network;
#[doc(inline)]
pub use replink_openraft_core::{
    Discovery, EmptyLogError, Encoding, EntryError, InConfig, InMemory, Replica, SlotError, join_as,
};
pub use snapshot::{InStore, SnapshotBytes};
