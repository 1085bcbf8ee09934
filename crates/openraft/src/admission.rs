//! A joiner's request, and the leader's decision on it.

use std::collections::BTreeMap;

use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf};
use openraft::{ChangeMembers, Precondition, Raft, RaftTypeConfig};
use replink_tokio::{CodecError, Join, JoinRequest, Member};
use serde::Serialize;

use crate::directory::{Directory, Replica};
use crate::members::{locate, roster_version};
use crate::wire::Encoding;

/// Returns `join` for a replica that wants to become the node `id`. Pass the result to `replink_tokio::join`.
///
/// The leader of the group that [drives the roster](crate::Group::drive_roster) adds the node as a learner. Store
/// the slot and the roster of the answer with the node's log, because every later start needs them.
///
/// # Errors
///
/// Fails if `id` cannot be serialized.
pub fn join_as(id: &impl Serialize, join: Join) -> Result<Join, CodecError> {
    let mut data = Vec::new();
    Encoding::Cbor.write(&mut data, id)?;
    Ok(join.data(data))
}

/// What the leader does with a joiner.
pub(crate) enum Admission<C: RaftTypeConfig> {
    /// Adds the node to the membership, and then accepts the request.
    Add(NewLearner<C>),
    /// Accepts the request at once, because an earlier attempt has added the node.
    Accept,
    /// Drops the request, which makes the joiner ask again.
    Retry,
    /// Refuses the request with this reason.
    Refuse(String),
}

/// A joiner that the leader has decided to add.
pub(crate) struct NewLearner<C: RaftTypeConfig> {
    id: C::NodeId,
    node: C::Node,
    /// The membership in which the joiner's slot was free.
    membership: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> NewLearner<C> {
    /// Adds the node as a learner, and returns whether that has committed.
    pub(crate) async fn add(self, raft: Raft<C, impl RaftStateMachine<C>>) -> bool {
        // A later membership may have given the slot to another node.
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: self.membership };
        let change = ChangeMembers::AddNodes(BTreeMap::from([(self.id, self.node)]));
        raft.change_membership_if(change, true, [unchanged]).await.is_ok()
    }
}

/// Decides on `request`, given the leader's memberships.
pub(crate) fn decide<C: RaftTypeConfig>(
    request: &JoinRequest,
    raft: &Raft<C, impl RaftStateMachine<C>>,
    directory: &impl Directory<C>,
    effective: &StoredMembershipOf<C>,
    committed: &StoredMembershipOf<C>,
) -> Admission<C> {
    let Ok(id) = Encoding::Cbor.read::<C::NodeId>(&mut request.data()) else {
        return Admission::Refuse(
            "the request has no node ID of this cluster's type; use join_as".to_owned(),
        );
    };
    // Raft makes one membership change at a time.
    if effective.log_id() != committed.log_id() {
        return Admission::Retry;
    }

    let Member { id: proposed_slot, address, .. } = request.member().clone();
    let node_at_address = find_node(directory, effective, |replica| replica.address == address);
    if node_at_address == Some(&id) && !has_taken_part(raft, effective, &id) {
        return Admission::Accept;
    }
    if effective.get_node(&id).is_some() {
        let remedy = "start it with its log, or remove it and join with a new node ID";
        return Admission::Refuse(format!("node {id} is a member already; {remedy}"));
    }
    if let Some(other) = node_at_address {
        return Admission::Refuse(format!("node {other} has the address {address}; remove it first"));
    }

    let not_admitted = || Admission::Refuse(format!("the cluster does not admit node {id}"));
    let joined = roster_version::<C>(committed).saturating_add(1);
    let Some(node) = directory.record(&id, Replica::new(proposed_slot, address, joined)) else {
        return not_admitted();
    };
    let Some(Replica { slot, .. }) = directory.locate(&id, &node) else { return not_admitted() };
    // The cluster may have proposed the slot from a roster that is older than the membership.
    if find_node(directory, effective, |replica| replica.slot == slot).is_some() {
        return Admission::Retry;
    }
    Admission::Add(NewLearner { id, node, membership: effective.log_id().clone() })
}

/// Returns the first node of `membership` whose slot and address satisfy `is_wanted`.
fn find_node<'a, C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    membership: &'a StoredMembershipOf<C>,
    is_wanted: impl Fn(Replica) -> bool,
) -> Option<&'a C::NodeId> {
    let mut ids = membership.nodes().map(|(id, _)| id);
    ids.find(|id| locate(directory, membership, id).is_some_and(&is_wanted))
}

/// Returns whether the node votes or has stored entries. If such a node asks to join, it has lost its log.
fn has_taken_part<C: RaftTypeConfig>(
    raft: &Raft<C, impl RaftStateMachine<C>>,
    effective: &StoredMembershipOf<C>,
    id: &C::NodeId,
) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let last_stored = metrics.replication.as_ref().and_then(|nodes| nodes.get(id)?.as_ref());
    last_stored.is_some() || effective.voter_ids().any(|voter| voter == *id)
}
