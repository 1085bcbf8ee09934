//! [`RosterDriver`]: makes the cluster's roster follow one group's membership, and adds joiners to that group.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{StoredMembershipOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{ChangeMembers, Precondition, Raft, RaftTypeConfig};
use replink_tokio::transport::config::Address;
use replink_tokio::{CodecError, CommittedRoster, HistoryId, Join, JoinRequest, Member, ReplicaId, Role};
use serde::Serialize;
use tokio::sync::mpsc::Receiver;

use crate::network::REMOVED_DRAIN_MAX;
use crate::server::stopped;
use crate::{Directory, Encoding, Network, Replica};

/// The number of joiners that may wait for the driver. Others are told to retry.
pub(crate) const WAITING_JOINS_MAX: usize = 16;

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

pub(crate) struct RosterDriver<C: RaftTypeConfig, SM: RaftStateMachine<C>, D> {
    raft: Raft<C, SM>,
    network: Network,
    directory: Arc<D>,
    /// The memberships from which the roster was last built.
    effective: Arc<StoredMembershipOf<C>>,
    committed: Arc<StoredMembershipOf<C>>,
    /// The history that the roster last had.
    history: Option<HistoryId>,
    /// The last committed roster that had this node.
    own_roster: Option<CommittedRoster>,
}

/// What the leader does with a joiner.
enum Admission<C: RaftTypeConfig> {
    Add(C::NodeId, C::Node),
    /// An earlier attempt has added the node.
    Accept,
    Retry,
    Refuse(String),
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>, D: Directory<C>> RosterDriver<C, SM, D> {
    pub(crate) fn new(raft: Raft<C, SM>, network: Network, directory: Arc<D>) -> Self {
        Self {
            raft,
            network,
            directory,
            effective: Arc::default(),
            committed: Arc::default(),
            history: None,
            own_roster: None,
        }
    }

    pub(crate) async fn run(mut self, mut joins: Receiver<JoinRequest>) {
        let mut metrics = self.raft.server_metrics();
        let mut history = self.network.watch_history();
        // The first metrics lack the stored membership. Taking them for an empty log would close the inherited links of
        // members that have joined.
        let is_empty =
            self.raft.with_raft_state(|state| state.membership_state.effective().log_id().is_none());
        if matches!(is_empty.await, Ok(true)) {
            keep_configured_links(&self.network);
        }
        let mut stopped = std::pin::pin!(stopped(self.raft.clone(), self.network.cluster.clone()));
        // Holds at most one, because Raft makes one membership change at a time.
        let mut additions = FuturesUnordered::new();
        loop {
            self.update_roster();
            tokio::select! {
                biased;
                () = &mut stopped => return,
                Ok(()) = metrics.changed() => {}
                Ok(()) = history.changed() => if self.effective.log_id().is_none() {
                    keep_configured_links(&self.network);
                },
                Some(request) = additions.next() => if let Some(request) = request {
                    self.accept(request);
                },
                request = joins.recv(), if additions.is_empty() => {
                    let Some(request) = request else { return };
                    additions.extend(self.handle_join(request));
                }
            }
        }
    }

    /// Passes the memberships and the history to the cluster if they have changed, unless the log is empty.
    fn update_roster(&mut self) {
        let (effective, committed, vote) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (
                Arc::clone(&metrics.membership_config),
                Arc::clone(&metrics.committed_membership_config),
                metrics.vote.clone(),
            )
        };
        let history = self.network.history();
        let is_unchanged = effective.log_id() == self.effective.log_id()
            && committed.log_id() == self.committed.log_id()
            && history == self.history;
        if is_unchanged || effective.log_id().is_none() {
            return;
        }
        let roster = CommittedRoster::new(version::<C>(&committed), self.members(&committed));
        // A node whose removal has not committed is still needed, if only as the leader that commits it. As a standby,
        // it shows the cluster that a change is pending.
        let mut linked = self.members(&effective);
        // The same holds for a voter that is leaving in a joint membership, which would otherwise equal the committed one.
        let next_voters = effective.membership().get_joint_config().last();
        let leaving =
            effective.voter_ids().filter(|id| next_voters.is_some_and(|voters| !voters.contains(id)));
        for replica in leaving.filter_map(|id| self.directory.locate(&id, effective.get_node(&id)?)) {
            if let Some(member) = linked.iter_mut().find(|member| member.address == replica.address) {
                member.role = Role::Standby;
            }
        }
        for member in roster.members() {
            if is_free(&linked, member.id, &member.address) {
                linked.push(Member::new(member.id, member.address.clone(), Role::Standby, member.joined));
            }
        }
        if committed.get_node(self.raft.node_id()).is_some() {
            self.own_roster = Some(roster.clone());
        }
        // The cluster reports a removal only from a peer's roster that is newer than its own. So a node that has itself
        // committed its removal, as a leader does, keeps the earlier roster.
        let roster = self.own_roster.clone().unwrap_or(roster).with_history(history);
        if let Err(error) = self.network.cluster.set_roster(linked, roster) {
            tracing::error!("the links cannot follow the Raft membership, and stay as they are: {error}");
        }
        (self.effective, self.committed) = (effective, committed);
        self.history = history;
        // Without an earlier roster, the cluster would take the slot's next holder for itself, and lock it out.
        if self.own_roster.is_none() && self.has_removed_itself(&vote) {
            let id = self.raft.node_id();
            tracing::warn!(
                "node {id} has committed its own removal, so its cluster stops; join with a new node ID"
            );
            drop(self.network.cluster.shutdown(REMOVED_DRAIN_MAX));
        }
    }

    /// Returns whether this node has left as the leader. A joiner that replays the log is absent from its memberships
    /// too, but has never voted for itself.
    fn has_removed_itself(&self, vote: &VoteOf<C>) -> bool {
        let id = self.raft.node_id();
        vote.leader_id().node_id() == id
            && vote.leader_id().term() > C::Term::default()
            && self.effective.log_id() == self.committed.log_id()
            && self.committed.get_node(id).is_none()
    }

    /// Skips a node that cannot be linked. It stays in the log until it is removed, which takes links to the others.
    fn members(&self, membership: &StoredMembershipOf<C>) -> Vec<Member> {
        let mut members: Vec<Member> = Vec::new();
        for (id, node) in membership.nodes() {
            let replica = self.directory.locate(id, node);
            let Some(Replica { slot, address, joined }) =
                replica.filter(|replica| is_free(&members, replica.slot, &replica.address))
            else {
                let id = id.to_string();
                tracing::warn!(
                    "node {id:?} gets no link: its slot or address is unusable, or is another node's"
                );
                continue;
            };
            let is_voter = membership.voter_ids().any(|voter| voter == *id);
            members.push(Member::new(
                slot,
                address,
                if is_voter { Role::Voter } else { Role::Standby },
                joined,
            ));
        }
        members
    }

    fn locate(&self, id: &C::NodeId) -> Option<Replica> {
        self.directory.locate(id, self.effective.get_node(id)?)
    }

    /// Answers `request`, or returns the future that adds the node and then returns `request`. Dropping a request tells
    /// the joiner to retry.
    fn handle_join(
        &mut self,
        request: JoinRequest,
    ) -> Option<impl Future<Output = Option<JoinRequest>> + use<C, SM, D>> {
        self.update_roster();
        let leader = self.raft.server_metrics().borrow_watched().current_leader.clone()?;
        if leader != *self.raft.node_id() {
            request.redirect(self.locate(&leader)?.slot);
            return None;
        }
        match self.decide(&request) {
            Admission::Add(id, node) => {
                // The slot was free in this membership, but may not be in a later one.
                let unchanged = Precondition::LastMembershipLogId {
                    last_membership_log_id: self.effective.log_id().clone(),
                };
                let (raft, change) =
                    (self.raft.clone(), ChangeMembers::AddNodes(BTreeMap::from([(id, node)])));
                return Some(async move {
                    raft.change_membership_if(change, true, [unchanged]).await.is_ok().then_some(request)
                });
            }
            Admission::Accept => self.accept(request),
            Admission::Retry => {}
            Admission::Refuse(reason) => request.refuse(&reason),
        }
        None
    }

    fn decide(&self, request: &JoinRequest) -> Admission<C> {
        let Ok(id) = Encoding::Cbor.read::<C::NodeId>(&mut request.data()) else {
            return Admission::Refuse(
                "the request has no node ID of this cluster's type; use join_as".to_owned(),
            );
        };
        if self.effective.log_id() != self.committed.log_id() {
            return Admission::Retry;
        }
        let Member { id: slot, address, .. } = request.member().clone();
        let find = |is_wanted: &dyn Fn(Replica) -> bool| {
            self.effective.nodes().map(|(id, _)| id).find(|id| self.locate(id).is_some_and(is_wanted))
        };
        match find(&|replica| replica.address == address) {
            Some(holder) if *holder == id && !self.has_taken_part(&id) => return Admission::Accept,
            _ if self.effective.get_node(&id).is_some() => {
                let remedy = "start it with its log, or remove it and join with a new node ID";
                return Admission::Refuse(format!("node {id} is a member already; {remedy}"));
            }
            Some(holder) => {
                return Admission::Refuse(format!(
                    "node {holder} has the address {address}; remove it first"
                ));
            }
            None => {}
        }
        let joined = version::<C>(&self.committed).saturating_add(1);
        let record = self.directory.record(&id, Replica::new(slot, address, joined));
        match record.and_then(|node| Some((self.directory.locate(&id, &node)?.slot, node))) {
            // The proposal may be older than the membership.
            Some((slot, _)) if find(&|replica| replica.slot == slot).is_some() => Admission::Retry,
            Some((_, node)) => Admission::Add(id, node),
            None => Admission::Refuse(format!("the cluster does not admit node {id}")),
        }
    }

    /// Returns whether the node votes or has stored entries. If it asks to join, it has lost its log.
    fn has_taken_part(&self, id: &C::NodeId) -> bool {
        let metrics = self.raft.metrics();
        let has_entries = metrics
            .borrow_watched()
            .replication
            .as_ref()
            .and_then(|nodes| nodes.get(id))
            .is_some_and(Option::is_some);
        has_entries || self.effective.voter_ids().any(|voter| voter == *id)
    }

    fn accept(&mut self, request: JoinRequest) {
        self.update_roster(); // An older roster may have another node at the joiner's address.
        request.accept();
    }
}

/// Makes a node with an empty log take part in introductions, with the links and the roster that it has started with.
/// Otherwise it could neither find a leader that has joined since, nor learn of its own removal.
pub(crate) fn keep_configured_links(network: &Network) {
    // A simulated cluster does not show its configuration.
    let Some(handle) = network.cluster.handle() else { return };
    let roster = handle.stats().membership.map(|membership| membership.roster).unwrap_or_default();
    let history = network.history().or(roster.history());
    if let Err(error) = network.cluster.set_roster(handle.config().nodes, roster.with_history(history)) {
        tracing::error!("this node has an empty log, and cannot look for newer members: {error}");
    }
}

fn is_free(members: &[Member], slot: ReplicaId, address: &Address) -> bool {
    members.iter().all(|member| member.id != slot && member.address != *address)
}

/// Returns the version of the roster for a committed membership. Before the first one it is 0.
fn version<C: RaftTypeConfig>(membership: &StoredMembershipOf<C>) -> u64 {
    membership.log_id().as_ref().map_or(0, |log_id| log_id.index().saturating_add(1))
}
