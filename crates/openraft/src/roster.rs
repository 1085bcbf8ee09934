//! [`RosterDriver`]: the task that makes the cluster's roster follow one group's membership, and handles joiners.
//!
//! Raft has two memberships. The *effective* one is the latest in the log, and the *committed* one may be older. The
//! driver gives the cluster two lists, which [`members`](crate::members) builds from them:
//!
//! - the replicas to link with, which are those of both memberships;
//! - the *roster*, which is the committed membership with a version. Replicas show their rosters to each other, and that
//!   is how a replica learns of new members and of its own removal.
//!
//! The rules for joiners are in [`admission`].

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{StoredMembershipOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{Raft, RaftTypeConfig};
use replink_tokio::{CommittedRoster, HistoryId, JoinRequest};
use tokio::sync::mpsc::Receiver;

use crate::admission::{self, Admission, NewLearner};
use crate::directory::Directory;
use crate::members::{committed_roster, linked_members, locate};
use crate::router::Router;
use crate::shutdown::{shut_down_removed, stopped};

/// The number of joiners that may wait for the driver. Any further joiner has to retry.
pub(crate) const WAITING_JOINS_MAX: usize = 16;

pub(crate) struct RosterDriver<C: RaftTypeConfig, SM: RaftStateMachine<C>, D> {
    raft: Raft<C, SM>,
    router: Router,
    directory: Arc<D>,
    /// The state from which the cluster's lists were last built.
    current: RosterSource<C>,
    /// The latest committed roster that includes this node.
    last_roster_with_self: Option<CommittedRoster>,
}

/// The state from which the cluster's lists are built.
struct RosterSource<C: RaftTypeConfig> {
    effective: Arc<StoredMembershipOf<C>>,
    committed: Arc<StoredMembershipOf<C>>,
    /// The ID from [`Network::set_history`](crate::Network::set_history), which the roster carries.
    history: Option<HistoryId>,
}

impl<C: RaftTypeConfig> RosterSource<C> {
    /// Returns whether the log has a membership. Only an empty log has none.
    fn has_membership(&self) -> bool {
        self.effective.log_id().is_some()
    }

    fn differs_from(&self, other: &Self) -> bool {
        self.effective.log_id() != other.effective.log_id()
            || self.committed.log_id() != other.committed.log_id()
            || self.history != other.history
    }
}

/// A joiner whose request waits until Raft has added it.
struct PendingJoin<C: RaftTypeConfig> {
    request: JoinRequest,
    learner: NewLearner<C>,
}

/// How a [`PendingJoin`] has ended.
enum JoinOutcome {
    Added(JoinRequest),
    /// The request has been dropped, so the joiner retries.
    Failed,
}

impl<C: RaftTypeConfig> PendingJoin<C> {
    async fn complete<SM: RaftStateMachine<C>>(self, raft: Raft<C, SM>) -> JoinOutcome {
        if self.learner.add(raft).await { JoinOutcome::Added(self.request) } else { JoinOutcome::Failed }
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>, D: Directory<C>> RosterDriver<C, SM, D> {
    pub(crate) fn new(raft: Raft<C, SM>, router: Router, directory: Arc<D>) -> Self {
        let current = RosterSource { effective: Arc::default(), committed: Arc::default(), history: None };
        Self { raft, router, directory, current, last_roster_with_self: None }
    }

    /// Runs until Raft or the cluster stops, or until `joins` closes because another group drives the roster.
    pub(crate) async fn run(mut self, mut joins: Receiver<JoinRequest>) {
        let mut metrics = self.raft.server_metrics();
        let mut history = self.router.watch_history();
        // Ask Raft itself, because its first metrics show no membership even if the log has one. After a hot upgrade,
        // falling back to the configured links would close the links of the members that the configuration lacks.
        let is_log_empty =
            self.raft.with_raft_state(|state| state.membership_state.effective().log_id().is_none());
        if matches!(is_log_empty.await, Ok(true)) {
            keep_configured_links(&self.router);
        }
        let mut stopped = std::pin::pin!(stopped(self.raft.clone(), self.router.cluster.clone()));
        // Holds at most one join, because Raft makes one membership change at a time.
        let mut pending_joins = FuturesUnordered::new();
        loop {
            self.follow_membership();
            tokio::select! {
                biased;
                () = &mut stopped => return,
                Ok(()) = metrics.changed() => {}
                // `follow_membership` passes a new history to the cluster only once the log has a membership.
                Ok(()) = history.changed() => if !self.current.has_membership() {
                    keep_configured_links(&self.router);
                },
                Some(outcome) = pending_joins.next() => if let JoinOutcome::Added(request) = outcome {
                    self.accept(request);
                },
                request = joins.recv(), if pending_joins.is_empty() => {
                    let Some(request) = request else { return };
                    if let Some(join) = self.handle_join(request) {
                        pending_joins.push(join.complete(self.raft.clone()));
                    }
                }
            }
        }
    }

    /// Updates the cluster if a membership or the history has changed. Stops it if this node has removed itself.
    fn follow_membership(&mut self) {
        let (latest, vote) = self.read_state();
        if !latest.has_membership() || !latest.differs_from(&self.current) {
            return;
        }
        self.current = latest;
        self.set_cluster_roster();
        // A leader that restarts after removing itself has no earlier roster, so its cluster would never report the
        // removal. See `roster_to_announce`.
        if self.last_roster_with_self.is_none() && self.has_removed_itself(&vote) {
            let id = self.raft.node_id();
            tracing::warn!(
                "node {id} has committed its own removal, so its cluster stops; join with a new node ID"
            );
            shut_down_removed(&self.router.cluster);
        }
    }

    /// Returns the present state, and this node's vote at the same moment.
    fn read_state(&self) -> (RosterSource<C>, VoteOf<C>) {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let source = RosterSource {
            effective: Arc::clone(&metrics.membership_config),
            committed: Arc::clone(&metrics.committed_membership_config),
            history: self.router.history(),
        };
        (source, metrics.vote.clone())
    }

    /// Gives the cluster the replicas to link with, and the roster.
    fn set_cluster_roster(&mut self) {
        let committed = committed_roster::<C>(&*self.directory, &self.current.committed);
        let linked = linked_members::<C>(&*self.directory, &self.current.effective, &committed);
        if self.current.committed.get_node(self.raft.node_id()).is_some() {
            self.last_roster_with_self = Some(committed.clone());
        }
        let roster = self.roster_to_announce(committed);
        if let Err(error) = self.router.cluster.set_roster(linked, roster) {
            tracing::error!("the links cannot follow the Raft membership, and stay as they are: {error}");
        }
    }

    /// Returns `committed`, unless this node has been removed from it. In that case it returns the roster from before.
    ///
    /// The cluster reports `Received::Removed` only when a peer shows a roster that is newer than its own and lacks this
    /// replica. If a leader that removes itself passed the new roster on, no peer's roster would be newer.
    fn roster_to_announce(&self, committed: CommittedRoster) -> CommittedRoster {
        let roster = self.last_roster_with_self.clone().unwrap_or(committed);
        roster.with_history(self.current.history)
    }

    /// Returns whether this node has committed its own removal as the leader.
    ///
    /// A joiner that replays the log is also absent from the early memberships, but it has never voted for itself.
    fn has_removed_itself(&self, vote: &VoteOf<C>) -> bool {
        let id = self.raft.node_id();
        let RosterSource { effective, committed, .. } = &self.current;
        let has_voted_for_itself =
            vote.leader_id().node_id() == id && vote.leader_id().term() > C::Term::default();
        let is_change_pending = effective.log_id() != committed.log_id();
        has_voted_for_itself && !is_change_pending && committed.get_node(id).is_none()
    }

    /// Answers `request`, unless Raft must add the node first. Dropping a request makes the joiner retry.
    fn handle_join(&mut self, request: JoinRequest) -> Option<PendingJoin<C>> {
        self.follow_membership();
        let RosterSource { effective, committed, .. } = &self.current;
        let leader = self.raft.server_metrics().borrow_watched().current_leader.clone()?;
        if leader != *self.raft.node_id() {
            let leader = locate::<C>(&*self.directory, effective, &leader)?;
            request.redirect(leader.slot);
            return None;
        }
        match admission::decide(&request, &self.raft, &*self.directory, effective, committed) {
            Admission::Add(learner) => return Some(PendingJoin { request, learner }),
            Admission::Accept => self.accept(request),
            Admission::Retry => drop(request),
            Admission::Refuse(reason) => request.refuse(&reason),
        }
        None
    }

    fn accept(&mut self, request: JoinRequest) {
        // The answer carries the cluster's roster. An outdated one may have another node at the joiner's address.
        self.follow_membership();
        request.accept();
    }
}

/// Gives the cluster of a node with an empty log the links and the roster that it has started with.
///
/// A cluster exchanges rosters with its peers only after `set_roster`. Without this call, the node could neither find a
/// leader that its configuration lacks, nor learn of its own removal.
pub(crate) fn keep_configured_links(router: &Router) {
    // A simulated cluster does not show its configuration.
    let Some(handle) = router.cluster.handle() else { return };
    let committed = handle.stats().membership.map(|membership| membership.roster).unwrap_or_default();
    let history = router.history().or(committed.history());
    if let Err(error) = router.cluster.set_roster(handle.config().nodes, committed.with_history(history)) {
        tracing::error!("this node has an empty log, and cannot look for newer members: {error}");
    }
}
