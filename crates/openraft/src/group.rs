//! [`Group`]: the network of one Raft group.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt;
use openraft::{Raft, RaftNetworkFactory, RaftTypeConfig};
use serde::Serialize;
use tokio::sync::watch;

use crate::client::Client;
use crate::directory::{Directory, InRecord};
use crate::entry::{self, EntryError};
use crate::local::Local;
use crate::membership::{Check, Discovery, EmptyLogError, Overrides, RosterDriver};
use crate::queue::Queue;
use crate::router::Router;
use crate::server::Server;
use crate::snapshot::{InMemory, SnapshotBytes};
use crate::target::Target;
use crate::warnings::Topic;
use crate::wire::Kind;

/// The network of one Raft group, from [`Network::group`](crate::Network::group). Pass a clone to `Raft::new`, and then call
/// [`serve`](Self::serve).
pub struct Group<D = InRecord, S = InMemory> {
    router: Router,
    id: u64,
    directory: Arc<D>,
    snapshots: Arc<S>,
}

impl Group {
    pub(crate) fn new(router: Router, id: u64) -> Self {
        Self { router, id, directory: Arc::default(), snapshots: Arc::default() }
    }
}

impl<D, S> Group<D, S> {
    /// Sets the [`Directory`], which finds a node's slot and address. The default is [`InRecord`].
    pub fn directory<T>(self, directory: T) -> Group<T, S> {
        Group { router: self.router, id: self.id, directory: Arc::new(directory), snapshots: self.snapshots }
    }

    /// Sets the [`SnapshotBytes`], which sends and receives snapshots. The default is [`InMemory`].
    pub fn snapshots<T>(self, snapshots: T) -> Group<D, T> {
        Group { router: self.router, id: self.id, directory: self.directory, snapshots: Arc::new(snapshots) }
    }

    /// Finds out whether the founder `id`, whose log is empty, may start. It may have lost its disk, and would then found
    /// a second cluster or help to elect a leader that lacks a committed entry.
    ///
    /// Call this on the group that will [drive the roster](Self::drive_roster), while the network is being
    /// [served](crate::Network::serve) and before `Raft::new`. A node that has a log, or has just joined, needs no check.
    ///
    /// If the cluster exists, this waits until a leader has a majority without this node. Otherwise it waits for a
    /// majority of the founders, and for at least `listen`. That gives members outside the configuration the time to
    /// announce themselves, so pass twice the cluster's `reconnect_max` or more. It logs what it is waiting for.
    ///
    /// # Errors
    ///
    /// Fails if the node must not start. The error names the remedy.
    pub async fn check_empty_log(
        &self,
        id: &impl Serialize,
        listen: Duration,
    ) -> Result<Discovery, EmptyLogError> {
        Check::new(&self.router, self.id, id)?.run(listen).await
    }

    /// Spawns the task that passes the peers' RPCs for this group to `raft`. Until then they are refused.
    ///
    /// The task keeps a clone of `raft` until `raft` shuts down, the cluster stops, or another `Raft` is served under
    /// this group's ID.
    ///
    /// This logs a warning if `raft` leaves `enable_leader_restore` at its unsafe default. Set it to `Some(false)`.
    /// `Some(true)` is safe only after an orderly stop that has flushed the log, as in a hot upgrade.
    pub fn serve<C, SM>(&self, raft: &Raft<C, SM>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotBytes,
    {
        if raft.config().enable_leader_restore.is_none() {
            let message = "openraft's enable_leader_restore is on by default, so a leader that loses power can lose an \
                 acknowledged write; set it to Some(false)";
            self.router.warn(Topic::LeaderRestore, self.router.cluster.replica(), message);
        }
        let (queue, requests) = Queue::new();
        let router = self.router.clone();
        let id = self.id;
        let server = Server::new(raft.clone(), Arc::clone(&self.snapshots), id);
        router.add_group(id, queue);
        drop(C::spawn(async move {
            server.run(requests, router.cluster.clone()).await;
            router.remove_stopped_group(id);
        }));
    }

    /// Spawns the task that makes the cluster's links follow this group's membership.
    ///
    /// The cluster links every voter and learner of the effective and the committed membership. While `raft` leads,
    /// it also adds the replicas that [ask to join](crate::join_as) as learners. Promoting and removing nodes is left
    /// to the application. The cluster shuts down when a peer shows that this replica has been removed. If a
    /// leader restarts after removing itself, its cluster shuts down at once, without `Received::Removed`.
    ///
    /// While the log is empty, the cluster keeps the links of its configuration, and finds members that have joined since.
    ///
    /// A voter that gets the log again passes through old memberships, in which it may be a majority by itself. Until it
    /// has an entry of its leader's term, the task turns its elections off with `Raft::runtime_config`, and
    /// `Cluster::may_serve` fails. So call this directly after [`serve`](Self::serve).
    ///
    /// Only one group can drive the roster, and it must contain every replica of the other groups. The task ends
    /// when `raft` shuts down, the cluster stops, or another group takes over.
    pub fn drive_roster<C, SM>(&self, raft: &Raft<C, SM>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
        D: Directory<C>,
    {
        drop(C::spawn(RosterDriver::new(Local::new(raft, &self.directory), self.router.clone(), None).run()));
    }

    /// Like [`drive_roster`](Self::drive_roster), with `overrides`. This is not part of the public API.
    #[doc(hidden)]
    pub fn drive_roster_with<C, SM>(&self, raft: &Raft<C, SM>, overrides: watch::Receiver<Overrides>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
        D: Directory<C>,
    {
        let local = Local::new(raft, &self.directory);
        drop(C::spawn(RosterDriver::new(local, self.router.clone(), Some(overrides)).run()));
    }

    /// Checks that an entry with `data` can be replicated. Call it before `Raft::client_write`.
    ///
    /// openraft appends an entry to the leader's log before it sends it. An entry that cannot be sent then blocks every
    /// later one. This encodes and decodes `data`, so it costs about as much as sending the entry to two followers.
    ///
    /// The size is compared with this replica's `max_frame_size`, so give all replicas the same. A simulated cluster does
    /// not show its configuration, so there only the encoding is checked.
    ///
    /// # Errors
    ///
    /// Fails if a follower would not decode the same `data` in the network's [`Encoding`](crate::Encoding), or if the
    /// entry does not fit in a frame.
    pub fn check_entry<C, SM>(&self, raft: &Raft<C, SM>, data: &C::D) -> Result<(), EntryError>
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        entry::check::<C>(&self.router, raft.node_id(), data)
    }

    fn client<C: RaftTypeConfig>(&self, id: C::NodeId, node: &C::Node, append_kind: Kind) -> Client<C, S>
    where
        D: Directory<C>,
    {
        let slot = self.directory.locate(&id, node).map(|replica| replica.slot);
        let target = Target { router: self.router.clone(), group: self.id, id, slot };
        Client::new(target, Arc::clone(&self.snapshots), append_kind)
    }
}

impl<C: RaftTypeConfig, D: Directory<C>, S: SnapshotBytes> RaftNetworkFactory<C> for Group<D, S> {
    type Network = Client<C, S>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Client<C, S> {
        self.client(target, node, Kind::Append)
    }

    async fn new_heartbeat_client(&mut self, target: C::NodeId, node: &C::Node) -> Client<C, S> {
        self.client(target, node, Kind::Heartbeat)
    }
}

impl<D, S> Clone for Group<D, S> {
    fn clone(&self) -> Self {
        let (directory, snapshots) = (Arc::clone(&self.directory), Arc::clone(&self.snapshots));
        Self { router: self.router.clone(), id: self.id, directory, snapshots }
    }
}

impl<D, S> fmt::Debug for Group<D, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("id", &self.id).finish_non_exhaustive()
    }
}
