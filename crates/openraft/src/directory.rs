//! [`Directory`]: where a Raft node is in the cluster.

use std::fmt;

use openraft::{BasicNode, RaftTypeConfig};
use replink_tokio::ReplicaId;
use replink_tokio::transport::config::{Address, InvalidAddress, NodeConfig};
use serde::{Deserialize, Serialize};

/// Finds a node's slot and address in openraft's record of it.
///
/// A node ID must never be reused. A slot, which is a [`ReplicaId`], may pass to a new node once the removal of the
/// old one has committed. All replicas must give the same answers.
pub trait Directory<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Returns where the node is. With `None`, the node gets no link and counts as unreachable.
    fn locate(&self, id: &C::NodeId, node: &C::Node) -> Option<Replica>;

    /// Creates the record of a node that asks to join, or refuses the node with `None`, as the default does.
    /// The record must keep the address and `joined` of `replica`. It may have another free slot.
    fn record(&self, _id: &C::NodeId, _replica: Replica) -> Option<C::Node> {
        None
    }
}

/// A node's place in the cluster. Use it as openraft's `Node` type, or as a field of your own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "StoredReplica", try_from = "StoredReplica")]
#[non_exhaustive]
pub struct Replica {
    /// The ID under which its links are authenticated.
    pub slot: ReplicaId,
    /// The address that peers dial.
    pub address: Address,
    /// Sets the node apart from earlier holders of its slot. It is 0 for a founder, and otherwise one more than the
    /// version of the roster to which the node was added.
    pub joined: u64,
}

impl Replica {
    /// Creates a record.
    pub fn new(slot: ReplicaId, address: impl Into<Address>, joined: u64) -> Self {
        Self { slot, address: address.into(), joined }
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

/// The [`Directory`] for `Node = Replica`, with node IDs of any type. It admits every node that asks to join.
#[derive(Clone, Copy, Default, Debug)]
pub struct InRecord;

impl<C: RaftTypeConfig<Node = Replica>> Directory<C> for InRecord {
    fn locate(&self, _: &C::NodeId, node: &Replica) -> Option<Replica> {
        Some(node.clone())
    }

    fn record(&self, _: &C::NodeId, replica: Replica) -> Option<Replica> {
        Some(replica)
    }
}

/// The [`Directory`] for an existing log with `Node = BasicNode`, whose node IDs are at most 255 and serve as slots.
/// It cannot reuse a slot, and refuses nodes that ask to join.
#[derive(Clone, Copy, Default, Debug)]
pub struct IdAsSlot;

impl<C: RaftTypeConfig<Node = BasicNode, NodeId: TryInto<u8>>> Directory<C> for IdAsSlot {
    fn locate(&self, id: &C::NodeId, node: &BasicNode) -> Option<Replica> {
        Some(Replica {
            slot: ReplicaId(id.clone().try_into().ok()?),
            address: node.addr.parse().ok()?,
            joined: 0,
        })
    }
}
