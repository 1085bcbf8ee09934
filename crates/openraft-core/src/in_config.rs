//! [`InConfig`]: the places of Raft nodes whose records know nothing of replink.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use replink_tokio::{Config, ReplicaId};
use thiserror::Error;

use crate::replica::Replica;

/// The `Directory` for an existing log. It takes slots and addresses from the configuration, and ignores openraft's
/// records, so they keep their type and their old addresses. Node IDs may have any type and size.
///
/// Give all replicas the same table. A node that it lacks gets no link, so restart each replica with the new node in
/// its table before `Raft::add_learner`. It refuses nodes that ask to join. Never give a removed node's slot to another.
/// A reload of the configuration does not change the table.
#[derive(Clone, Debug)]
pub struct InConfig<Id> {
    replicas: BTreeMap<Id, Replica>,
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
        Ok(Self { replicas })
    }

    /// Returns the slot and the address of the node `id`.
    pub fn get(&self, id: &Id) -> Option<&Replica> {
        self.replicas.get(id)
    }
}

/// Why [`InConfig::new`] has refused a table of slots.
#[derive(Error, Clone)]
#[error("{0}")]
pub struct SlotError(String);

/// Shows the message, so that a `main` that returns this error prints the remedy.
impl fmt::Debug for SlotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}
