//! [`InConfig`]: the places of Raft nodes whose records know nothing of replink.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use replink_tokio::transport::config::NodeConfig;
use replink_tokio::{Config, ReconfigureError, ReplicaId};
use thiserror::Error;

use crate::replica::Replica;

/// The `Directory` for an existing log. It takes slots and addresses from the configuration, and ignores
/// openraft's records, so they keep their type and their old addresses. Node IDs may have any type and size.
///
/// Give all replicas the same table. A node that it lacks is unreachable, so pass a table with the new node
/// to `Group::set_table` on each replica before `Raft::add_learner`. A reload of the configuration does not
/// change the table. It refuses nodes that ask to join. Never give a removed node's slot to another.
#[derive(Clone, Debug)]
pub struct InConfig<Id> {
    replicas: BTreeMap<Id, Replica>,
    /// All of `config.nodes`, which may include replicas without a Raft node.
    nodes: Vec<NodeConfig>,
}

impl<Id: Ord + Display> InConfig<Id> {
    /// Gives each node ID in `slots` the entry of `config.nodes` with that slot.
    ///
    /// # Errors
    ///
    /// Fails if `config.nodes` lacks a slot, or if a node ID or a slot occurs twice.
    pub fn new(config: &Config, slots: impl IntoIterator<Item = (Id, ReplicaId)>) -> Result<Self, SlotError> {
        let mut replicas = BTreeMap::<Id, Replica>::new();
        for (id, slot) in slots {
            let Some(node) = config.nodes.iter().find(|node| node.id == slot) else {
                return Err(SlotError(format!(
                    "node {id} has the slot {slot}, which cluster.nodes lacks; add it there"
                )));
            };
            if replicas.contains_key(&id) {
                return Err(SlotError(format!("node {id} is listed twice; give it one slot")));
            }
            if let Some((other, _)) = replicas.iter().find(|(_, replica)| replica.slot == slot) {
                return Err(SlotError(format!(
                    "nodes {other} and {id} both have the slot {slot}; give each its own"
                )));
            }
            replicas.insert(id, Replica::from(node));
        }
        Ok(Self { replicas, nodes: config.nodes.clone() })
    }

    /// Returns the slot and the address of the node `id`.
    pub fn get(&self, id: &Id) -> Option<&Replica> {
        self.replicas.get(id)
    }

    pub(crate) fn nodes(&self) -> &[NodeConfig] {
        &self.nodes
    }

    /// Returns whether a node ID has this `slot`.
    pub(crate) fn has_id_in(&self, slot: ReplicaId) -> bool {
        self.replicas.values().any(|replica| replica.slot == slot)
    }

    /// Checks that `next` moves no node to another slot. openraft's clients for that node would keep the old
    /// one.
    pub(crate) fn check_successor(&self, next: &Self) -> Result<(), SlotError> {
        for (id, Replica { slot, .. }) in &self.replicas {
            if let Some(Replica { slot: new, .. }) = next.get(id).filter(|new| new.slot != *slot) {
                return Err(SlotError(format!(
                    "node {id} has the slot {slot}, but {new} in the new table; keep its slot, or give it a new node ID"
                )));
            }
        }
        Ok(())
    }
}

/// Why [`InConfig::new`] or `Group::set_table` has refused a table of slots.
#[derive(Error, Clone)]
#[error("{0}")]
pub struct SlotError(String);

impl SlotError {
    pub(crate) fn lacks_own(slot: ReplicaId) -> Self {
        Self(format!(
            "the new table lacks this replica, which has the slot {slot}; keep its node in the table"
        ))
    }

    pub(crate) fn from_links(error: &ReconfigureError) -> Self {
        Self(format!("the cluster refuses the nodes of the new table: {error}"))
    }
}

/// Shows the message, so that a `main` that returns this error prints the remedy.
impl fmt::Debug for SlotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}
