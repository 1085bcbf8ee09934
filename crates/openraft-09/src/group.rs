//! [`Group`]: the network of one Raft group.

use std::sync::Arc;

use openraft::entry::FromAppData;
use openraft::impls::OneshotResponder;
use openraft::{
    AsyncRuntime, CommittedLeaderId, LogId, Raft, RaftLogId, RaftNetworkFactory, RaftTypeConfig, Vote,
};
use replink_openraft_core::EntryError;
use replink_openraft_core::internals::{RosterTask, check_entry, serve};

use crate::client::Client;
use crate::directory::{Directory, InRecord};
use crate::local::{Local, node_id};
use crate::service::RaftService;
use crate::snapshot::{InStore, SnapshotBytes};
use crate::version::Version;

replink_openraft_core::define_group!(InStore);

impl<D, S> Group<D, S> {
    /// Spawns the task that passes the peers' RPCs for this group to `raft`. Until then they are refused. The
    /// task ends when `raft` shuts down, the cluster stops, or another `Raft` is served under this
    /// group's ID.
    ///
    /// The log must report a flush only after it has happened. A leader on openraft 0.9 keeps its term
    /// through a restart, so it would give new entries the IDs of those that it has lost, and the
    /// replicas would diverge.
    pub fn serve<C: RaftTypeConfig>(&self, raft: &Raft<C>)
    where
        S: SnapshotBytes<C::SnapshotData>,
    {
        let service = RaftService::new(raft.clone(), self.router.clone(), Arc::clone(&self.snapshots));
        drop(C::AsyncRuntime::spawn(serve(self.router.clone(), self.id, service)));
    }

    /// Spawns the task that makes the cluster's links follow this group's membership. Call it directly after
    /// [`serve`](Self::serve), on one group that contains every replica.
    ///
    /// - The cluster links with every voter and learner. While the log is empty, it keeps its configured
    ///   links.
    /// - The leader adds the replicas that [ask to join](crate::join_as) as learners. The application
    ///   promotes and removes nodes.
    /// - The cluster shuts down when this replica learns of its removal.
    /// - While a voter that began with an empty log catches up, its elections are off and
    ///   `Cluster::may_serve` fails.
    ///
    /// The task ends when `raft` shuts down, the cluster stops, or another group takes over. openraft 0.9 can
    /// change a membership only with its default `Responder`.
    pub fn drive_roster<C>(&self, raft: &Raft<C>)
    where
        C: RaftTypeConfig<Responder = OneshotResponder<C>>,
        D: Directory<C>,
    {
        let task = RosterTask::new(Local::new(raft, &self.directory), self.router.clone(), self.id, None);
        drop(C::AsyncRuntime::spawn(task.run()));
    }

    /// Checks that an entry with `data` can be replicated. Call it before `Raft::client_write`, because an
    /// entry that cannot be sent blocks every later one. It costs about as much as sending the entry to
    /// two followers.
    ///
    /// # Errors
    ///
    /// Fails if a follower would not decode the same `data` in the network's [`Encoding`](crate::Encoding),
    /// or if the entry exceeds this replica's `max_frame_size`. A simulated cluster checks only the
    /// encoding.
    pub fn check_entry<C: RaftTypeConfig>(&self, raft: &Raft<C>, data: &C::D) -> Result<(), EntryError> {
        let id = node_id(raft);
        let vote = Vote::new_committed(0, id.clone());
        check_entry::<Version<C>, _>(&self.router, &id, &vote, data, |data| {
            let mut entry = C::Entry::from_app_data(data);
            entry.set_log_id(&LogId::new(CommittedLeaderId::new(0, id.clone()), u64::MAX));
            entry
        })
    }
}

impl<C: RaftTypeConfig, D: Directory<C>, S: SnapshotBytes<C::SnapshotData>> RaftNetworkFactory<C>
    for Group<D, S>
{
    type Network = Client<C, S>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Client<C, S> {
        Client::new(self.target::<C>(target, node), Arc::clone(&self.snapshots))
    }
}
