//! The async API: messages and requests between replicas, on a node that runs as a tokio task.
//!
//! ```text
//! Cluster, Call, Responder ─► Outbox ─► link ─► Task ─► Inbox ─► Incoming
//!                               ▲                 │
//!                               └──── credit ─────┘
//! ```
//!
//! The application's handles add items to the outbox of a peer's `Session`. The `Task` turns them into frames,
//! polls the shard, and puts received items into the `Inbox` or passes replies to their futures.

mod call;
mod codec;
mod credit;
mod error;
mod inbox;
mod incoming;
mod node;
mod options;
mod outbox;
mod peer;
mod responder;
mod session;
mod shared;
mod task;
mod wire;

use std::any::Any;
use std::marker::PhantomData;
#[cfg(target_os = "linux")]
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use replink_transport::config::{Config, NodeConfig};
use replink_transport::driver::Driver;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{BindError, Handle, NodeStats};
#[cfg(target_os = "linux")]
use replink_transport::node::{HandOverError, HandedOver};
use tokio::task::spawn_blocking;

use crate::{AsyncShard, into_shards};
use outbox::Queue;
use peer::{Lane, Peer};
use session::WhenFull;
use shared::{Phase, Shared, ShutdownOnDrop};
use task::Task;
use wire::Kind;

pub use call::{Call, Replies, ReplyStream};
#[cfg(feature = "postcard")]
pub use codec::Postcard;
pub use codec::{Codec, Raw};
pub use error::{CodecError, ErrorKind, PeerError, ReconfigureError, StartError};
pub use incoming::{Incoming, Received};
pub use options::ClusterOptions;
pub use responder::{ReplySender, Responder};

/// This replica's connection to the others. Clones refer to the same replica, and work in any task.
///
/// The [`Codec`] sets the types of messages, requests and replies: [`Raw`] for bytes, or `Postcard` for serde
/// types.
///
/// # Delivery
///
/// A peer receives messages and requests at most once, in the order in which they were queued. They are lost only
/// if the link fails, which [`Received::PeerDown`] reports. A key rotation loses nothing. Nothing is
/// queued for a peer that is down: resend what it lacks after [`Received::PeerUp`].
///
/// Every queue is bounded, and each peer has its own. Every future is cancel-safe.
///
/// # Examples
///
/// ```no_run
/// use replink_tokio::{Bytes, Cluster, Config, Raw, Received, ReplicaId};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let (cluster, mut incoming) = Cluster::<Raw>::start(Config::load("cluster.toml")?, ReplicaId(0)).await?;
/// while let Some(received) = incoming.recv().await {
///     match received {
///         Received::PeerUp(peer) => cluster.send(peer, &Bytes::from("hello")).await?,
///         Received::Message(peer, message) => println!("replica {peer} sent {message:?}"),
///         Received::Request(request, responder) => responder.reply(&request).await?,
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Cluster<C: Codec = Raw> {
    shared: Arc<Shared>,
    guard: Arc<ShutdownOnDrop>,
    codec: PhantomData<fn() -> C>,
}

/// A peer in the roster, from [`Cluster::peers`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerInfo {
    /// The peer's replica ID.
    pub id: ReplicaId,
    /// Whether a link to the peer is up.
    pub is_up: bool,
}

impl<C: Codec> Cluster<C> {
    /// Opens this replica's port, and spawns the task that connects to the other replicas. `options` can be just
    /// the [`ReplicaId`].
    ///
    /// This does not wait for the peers. The task runs until [`shutdown`](Self::shutdown), or until every
    /// `Cluster` and the [`Incoming`] have been dropped.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid or the port cannot be opened. See [`StartError`].
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime. The runtime must have I/O and time enabled.
    pub async fn start(
        config: Config,
        options: impl Into<ClusterOptions>,
    ) -> Result<(Self, Incoming<C>), StartError> {
        let mut options = options.into();
        let random = replink_transport::incarnation().map_err(BindError::from)?;
        let (origin, node_options) = (std::mem::take(&mut options.origin), options.node.clone());
        let node =
            spawn_blocking(move || origin.open(config, node_options)).await.map_err(io::Error::other)??;
        let shard = into_shards(node, 1)?.remove(0);
        let (cluster, incoming, task) = Self::from_shard(shard, options, random);
        tokio::spawn(task);
        Ok((cluster, incoming))
    }

    /// Creates a cluster on a node's only shard. The caller must spawn the returned future. `random` must differ
    /// between the processes that run this replica.
    pub(crate) fn from_shard<D: Driver>(
        async_shard: AsyncShard<D>,
        options: ClusterOptions,
        random: u64,
    ) -> (Self, Incoming<C>, impl Future<Output = ()> + use<C, D>) {
        let handle = async_shard.handle();
        let cluster_id = handle.cluster();
        let shared = Arc::new(Shared::new(Box::new(handle), options.node.replica, options.limits));
        let task = Task::new(Arc::clone(&shared), cluster_id, random, options.on_event);
        let guard = Arc::new(ShutdownOnDrop(Arc::clone(&shared)));
        (
            Self { shared, guard: Arc::clone(&guard), codec: PhantomData },
            Incoming::new(guard),
            task.run(async_shard),
        )
    }

    /// Sends a message, waiting while the peer's queue is full. Success means that the message is queued; use a
    /// request to learn that it has arrived.
    ///
    /// This method is cancel-safe: the message is sent only if the future completes.
    ///
    /// # Errors
    ///
    /// Fails if the peer is down or not in the roster, or if the message cannot be sent at all.
    #[inline]
    pub fn send(
        &self,
        peer: ReplicaId,
        message: &C::Message,
    ) -> impl Future<Output = Result<(), PeerError>> + Send + use<'_, C> {
        self.send_on(Queue::Ordered, peer, C::encode_message(message))
    }

    /// Sends a large message without delaying small ones. Otherwise like [`send`](Self::send).
    ///
    /// Bulk transfers are not ordered, either among themselves or with other messages. They use the second lane if
    /// `cluster.link.lanes` is at least 2, and otherwise go in pieces, between which small messages can pass.
    ///
    /// # Errors
    ///
    /// The same as [`send`](Self::send).
    pub fn send_bulk(
        &self,
        peer: ReplicaId,
        message: &C::Message,
    ) -> impl Future<Output = Result<(), PeerError>> + Send + use<'_, C> {
        self.send_on(Queue::Bulk, peer, C::encode_message(message))
    }

    #[inline]
    async fn send_on(
        &self,
        queue: Queue,
        peer: ReplicaId,
        encoded: Result<Bytes, CodecError>,
    ) -> Result<(), PeerError> {
        let mut payload = self.shared.prepare(peer, Kind::Message, encoded)?;
        let sent = self.shared.enqueue(peer, |peer| peer.send(queue, &mut payload, WhenFull::Wait));
        sent.await.map_err(|kind| PeerError::undelivered(peer, kind))
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    ///
    /// The errors of [`send`](Self::send), or [`ErrorKind::QueueFull`] if 8 MiB already wait for the peer.
    #[inline]
    pub fn try_send(&self, peer: ReplicaId, message: &C::Message) -> Result<(), PeerError> {
        self.try_send_encoded(peer, C::encode_message(message))
    }

    #[inline]
    fn try_send_encoded(&self, peer: ReplicaId, encoded: Result<Bytes, CodecError>) -> Result<(), PeerError> {
        let mut payload = self.shared.prepare(peer, Kind::Message, encoded)?;
        let sent =
            self.shared.try_enqueue(peer, |peer| peer.send(Queue::Ordered, &mut payload, WhenFull::Fail));
        sent.map_err(|kind| PeerError::undelivered(peer, kind))
    }

    /// Sends a message to every peer in the roster without waiting, so a slow peer holds up no other.
    ///
    /// Returns the [`try_send`](Self::try_send) error of each peer that will not get the message.
    pub fn broadcast(&self, message: &C::Message) -> Vec<PeerError> {
        let encoded = C::encode_message(message);
        self.shared
            .roster()
            .iter()
            .filter_map(|&peer| self.try_send_encoded(peer, encoded.clone()).err())
            .collect()
    }

    /// Creates a request. Await it to send it and get the reply.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use replink_tokio::{Bytes, Cluster, ReplicaId};
    /// # async fn run(cluster: Cluster) {
    /// match cluster.request(ReplicaId(1), &Bytes::from("ping")).timeout(Duration::from_secs(1)).await {
    ///     Ok(reply) => println!("{reply:?}"),
    ///     Err(error) if error.may_have_arrived() => println!("the outcome is unknown: {error}"),
    ///     Err(error) => println!("safe to repeat: {error}"),
    /// }
    /// # }
    /// ```
    pub fn request(&self, peer: ReplicaId, request: &C::Request) -> Call<C> {
        self.call(peer, C::encode_request(request))
    }

    /// Sends a request to every peer in the roster, and yields the results as they arrive.
    ///
    /// ```no_run
    /// # use replink_tokio::{Bytes, Cluster};
    /// /// Returns whether a majority, counting this replica, has stored the entry.
    /// async fn replicate(cluster: &Cluster, entry: &Bytes) -> bool {
    ///     let mut missing = cluster.peers().len().div_ceil(2);
    ///     let mut replies = cluster.request_all(entry);
    ///     while missing > 0 && let Some((_peer, reply)) = replies.next().await {
    ///         missing -= usize::from(reply.is_ok());
    ///     }
    ///     missing == 0
    /// }
    /// ```
    pub fn request_all(&self, request: &C::Request) -> Replies<C> {
        let encoded = C::encode_request(request);
        Replies::new(self.shared.roster().iter().map(|&peer| self.call(peer, encoded.clone())).collect())
    }

    fn call(&self, peer: ReplicaId, encoded: Result<Bytes, CodecError>) -> Call<C> {
        Call::new(Arc::clone(&self.shared), peer, self.shared.prepare(peer, Kind::Request, encoded))
    }

    /// Returns this replica's ID.
    pub fn replica(&self) -> ReplicaId {
        self.shared.replica
    }

    /// Returns the other replicas in the roster, in the order of their IDs.
    pub fn peers(&self) -> Vec<PeerInfo> {
        self.shared.roster().iter().map(|&id| PeerInfo { id, is_up: self.shared.is_up(id) }).collect()
    }

    /// Waits until a link to `peer` is up.
    ///
    /// # Errors
    ///
    /// Fails if the peer is not in the roster or the cluster stops.
    pub async fn wait_for_peer(&self, peer: ReplicaId) -> Result<(), PeerError> {
        let is_up = |peer: &mut Peer| peer.session_for(Lane::Main).map(drop);
        let waited = self.shared.retry_while(peer, ErrorKind::PeerDown, is_up).await;
        waited.map_err(|kind| PeerError::undelivered(peer, kind))
    }

    /// Returns a snapshot of the node and its links.
    pub fn stats(&self) -> NodeStats {
        self.shared.node.stats()
    }

    /// Returns the node's handle, for example for `replink-ops`. Returns `None` in a simulation.
    ///
    /// A reload through the handle applies the roster in its configuration. To keep the roster from
    /// [`set_members`](Self::set_members), use [`Cluster::reload`].
    pub fn handle(&self) -> Option<&Handle> {
        (&*self.shared.node as &dyn Any).downcast_ref()
    }

    /// Replaces the configuration, for example to rotate a key. See [`Handle::reload`].
    ///
    /// If [`set_members`](Self::set_members) has been called, those members replace the roster of `config`.
    ///
    /// # Errors
    ///
    /// Returns the reason, and keeps the old configuration.
    pub fn reload(&self, config: Config) -> Result<(), ReconfigureError> {
        self.shared.reload(config)
    }

    /// Replaces the roster, for a server whose log defines the membership. Links to removed replicas close
    /// gracefully, and new ones are dialed. The roster stays in force across [reloads](Self::reload).
    ///
    /// # Errors
    ///
    /// Returns the reason, and keeps the old roster.
    pub fn set_members(&self, members: impl IntoIterator<Item = NodeConfig>) -> Result<(), ReconfigureError> {
        self.shared.set_members(members.into_iter().collect())
    }

    /// Finishes the work in flight for at most `grace`, closes the links, and waits until the cluster has stopped.
    ///
    /// New requests from peers are refused, but this replica can still send. Keep handling [`Incoming`] meanwhile:
    /// the requests in it count as in flight. Closing the links takes at most [`Handle::leave_max`] more.
    ///
    /// The shutdown starts when this is called, and continues if the future is dropped.
    pub fn shutdown(&self, grace: Duration) -> impl Future<Output = ()> + Send + use<'_, C> {
        self.shared.begin_shutdown(grace);
        self.stopped()
    }

    /// Waits until the cluster has shut down, handed off or failed.
    pub async fn stopped(&self) {
        self.shared.wait_for_phase(|phase| phase == Phase::Stopped).await;
    }

    /// Prepares for [`hand_over`](Self::hand_over): finishes the work in flight for at most `grace`, and then
    /// stops reading the links.
    ///
    /// Everything that arrives afterwards is left for the successor, so this is the time to pass on the
    /// application's state. Items that are already in [`Incoming`] belong to this process. Heartbeats continue for
    /// up to [`busy_max`](field@replink_transport::NodeOptions::busy_max).
    ///
    /// End the pause with `hand_over`, [`resume`](Self::resume) or [`shutdown`](Self::shutdown). Dropping the
    /// future does not end it.
    #[cfg(target_os = "linux")]
    pub async fn pause(&self, grace: Duration) {
        if self.shared.phase() == Phase::Running {
            self.shared.set_handing_off(true);
        }
        let pausing = Phase::Pausing(shared::deadline_after(grace));
        self.shared.advance(|phase| (phase == Phase::Running).then_some(pausing));
        self.shared.wait_for_phase(|phase| !matches!(phase, Phase::Pausing(_))).await;
    }

    /// Ends a [pause](Self::pause), for example because the successor has failed to start.
    #[cfg(target_os = "linux")]
    pub fn resume(&self) {
        if self
            .shared
            .advance(|phase| matches!(phase, Phase::Pausing(_) | Phase::Paused).then_some(Phase::Running))
        {
            self.shared.set_handing_off(false);
        }
    }

    /// Passes the listener and the links to the process that starts with [`ClusterOptions::take_over`] at the other
    /// end of `stream`. The peers see no disconnect. **`stream` must be private, because session keys pass over
    /// it.**
    ///
    /// Unless the cluster is [paused](Self::pause) already, this first pauses it with half of `timeout` as the
    /// grace period. Requests that are still in flight after the pause fail. Messages that still wait for a slow
    /// peer are lost, and that peer sees a reconnect. Once polled, the hand-off continues even if the future is
    /// dropped.
    ///
    /// # Errors
    ///
    /// Each [`HandOverError`] says whether this replica keeps running. If so, it has resumed.
    #[cfg(target_os = "linux")]
    pub async fn hand_over(
        &self,
        stream: UnixStream,
        timeout: Duration,
    ) -> Result<HandedOver, HandOverError> {
        let cluster = self.clone();
        let task = tokio::spawn(async move { cluster.pause_and_transfer(stream, timeout).await });
        task.await.unwrap_or(Err(HandOverError::Stopping))
    }

    #[cfg(target_os = "linux")]
    async fn pause_and_transfer(
        &self,
        stream: UnixStream,
        timeout: Duration,
    ) -> Result<HandedOver, HandOverError> {
        let deadline = shared::deadline_after(timeout).into_std();
        let unsupported = || HandOverError::Listener(io::ErrorKind::Unsupported.into());
        let (handle, shared) = (self.handle().ok_or_else(unsupported)?.clone(), Arc::clone(&self.shared));
        self.pause(timeout / 2).await;
        if !shared.advance(|phase| (phase == Phase::Paused).then_some(Phase::HandingOff)) {
            return Err(HandOverError::Stopping);
        }
        shared.flush_all(|peer| {
            peer.is_closed = true;
            peer.sessions().for_each(session::Session::abandon_for_hand_off);
        });
        let transfer = spawn_blocking(move || {
            let result = handle.hand_over(&stream, deadline);
            let keeps_running =
                matches!(result, Err(HandOverError::NotBegun(_) | HandOverError::Listener(_)));
            if keeps_running {
                shared.flush_all(|peer| peer.is_closed = false);
                shared.set_handing_off(false);
            }
            let next = if keeps_running { Phase::Running } else { Phase::Closing };
            shared.advance(|phase| (phase == Phase::HandingOff).then_some(next));
            result
        });
        transfer.await.unwrap_or(Err(HandOverError::Stopping))
    }
}

impl<C: Codec> Clone for Cluster<C> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), guard: Arc::clone(&self.guard), codec: PhantomData }
    }
}

impl<C: Codec> fmt::Debug for Cluster<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("replica", &self.replica()).field("peers", &self.peers()).finish()
    }
}
