#![doc = include_str!("../README.md")]

mod client {
    replink_openraft_core::define_010_client!();
}
mod directory {
    use openraft::{BasicNode, RaftTypeConfig};

    replink_openraft_core::define_directory!();
}
mod group {
    replink_openraft_core::define_010_group!(crate::StandardMembership,);
}
mod local {
    replink_openraft_core::define_010_local!(crate::StandardMembership);
}
mod network {
    use crate::group::Group;

    replink_openraft_core::define_network!();
}
mod release;
mod service {
    replink_openraft_core::define_010_service!();
}
mod version {
    replink_openraft_core::define_010_version!();
}

pub use client::Client;
pub use directory::{Directory, IdAsSlot, InRecord};
pub use group::Group;
pub use network::Network;
pub use release::StandardMembership;
#[doc(inline)]
pub use replink_openraft_core::{
    Discovery, EmptyLogError, Encoding, EntryError, InConfig, InFile, InMemory, Replica, SlotError,
    SnapshotBytes, join_as,
};
