//! [`Replica`]: a Raft node's slot and address.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use replink_tokio::ReplicaId;
use replink_tokio::transport::config::{Address, InvalidAddress, NodeConfig};
use serde::{Deserialize, Serialize};

/// A node's place in the cluster. Use it as openraft's `Node` type, or as a field of your own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "StoredReplica", try_from = "StoredReplica")]
#[non_exhaustive]
pub struct Replica {
    /// The ID under which its links are authenticated.
    pub slot: ReplicaId,
    /// The address that peers dial.
    pub address: Address,
    /// Sets the node apart from earlier holders of its slot. It is 0 for a founder, and otherwise one more
    /// than the version of the roster to which the node was added.
    pub joined: u64,
}

impl Replica {
    /// Creates a record.
    pub fn new(slot: ReplicaId, address: impl Into<Address>, joined: u64) -> Self {
        Self { slot, address: address.into(), joined }
    }
}

/// The record of a node that has no place, and gets no link. openraft 0.9 makes one for a node that it knows
/// only by ID.
impl Default for Replica {
    fn default() -> Self {
        Self::new(ReplicaId(0), SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), 0)
    }
}

/// Creates the record of a founder from its entry in `cluster.nodes`.
impl From<&NodeConfig> for Replica {
    fn from(node: &NodeConfig) -> Self {
        Self::new(node.id, node.address.clone(), 0)
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {} at {}", self.slot, self.address)
    }
}

/// The form of a [`Replica`] in applications' logs and snapshots. It must never change.
#[derive(Serialize, Deserialize)]
struct StoredReplica {
    slot: u8,
    address: String,
    joined: u64,
}

impl From<Replica> for StoredReplica {
    fn from(Replica { slot, address, joined }: Replica) -> Self {
        Self { slot: slot.0, address: address.to_string(), joined }
    }
}

impl TryFrom<StoredReplica> for Replica {
    type Error = InvalidAddress;

    fn try_from(StoredReplica { slot, address, joined }: StoredReplica) -> Result<Self, InvalidAddress> {
        Ok(Self { slot: ReplicaId(slot), address: address.parse()?, joined })
    }
}
