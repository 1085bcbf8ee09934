//! What any thread may use of a node.

use std::borrow::Borrow;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{ClusterId, GenericHeader, KeyId, ReplicaId};
use replink_handshake::{Authentication, KeyRing};

use super::link::SharedLink;
use super::liveness::ShardClock;
use super::mailbox::{ControlCommand, ShardCommand};
use super::settings::ReloadError;
use super::shared::Shared;
use super::stats::{LinkStats, NodeStats, PeerStats, ShardStats};
use super::wait::{WaitError, wait};
use crate::config::Config;
use crate::driver::Socket;
use crate::mesh::LinkId;
use crate::security::{KeyStats, SecurityStatus};
use crate::{Link, QueuedFrame, SendCause, SendError, Sent};

/// A running node, for any thread: sends on every link, shows what the node does, and changes its
/// configuration. Clones are the same node. Things that are asked of the node are done when its
/// shards are polled.
///
/// ```no_run
/// # use replink_transport::config::Config;
/// # use replink_transport::frame::{Command, GenericHeader, ReplicaId};
/// # fn of(shard: &replink_transport::node::Shard) -> Result<(), Box<dyn std::error::Error>> {
/// let handle = shard.handle();
/// std::thread::spawn(move || -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
///     handle.queue(ReplicaId(1), &GenericHeader::new(handle.cluster(), Command::PREPARE, 5), "hello")?;
///     handle.reload(Config::load("cluster.toml")?)?; // another key, for instance
///     println!("{} links", handle.stats().links.len());
///     handle.shutdown(); // in peace: what is queued goes out
///     Ok(())
/// });
/// # Ok(())
/// # }
/// ```
pub struct Handle<S = Link> {
    pub(super) shared: Arc<Shared<S>>,
    lane: u16,
}

impl<S: Socket> Handle<S> {
    pub(super) fn new(shared: Arc<Shared<S>>, lane: u16) -> Self {
        Self { shared, lane }
    }

    /// Which replica this node is.
    pub fn replica(&self) -> ReplicaId {
        self.shared.replica
    }

    /// The cluster that every frame must name ([F-3](crate::protocol#f-3)).
    pub fn cluster(&self) -> ClusterId {
        self.shared.settings().endpoint.local().cluster
    }

    /// This node's software release, as the handshake tells it.
    pub fn release(&self) -> u32 {
        self.shared.settings().endpoint.local().release
    }

    /// How many shards the node has.
    pub fn shards(&self) -> usize {
        self.shared.mailboxes.shard_count()
    }

    /// Queues a frame: the natural way to send. It goes out together with all that is queued when the shard that has
    /// the link is polled, which is woken for that if another thread polls it, or before that with a frame that is
    /// [sent](Handle::send). Many small frames go out much faster so than each by itself, and without a system call
    /// for each.
    ///
    /// `to` is a [`ReplicaId`], a replica and a lane, or [back](To::back) to where a frame came from.
    ///
    /// # Errors
    ///
    /// [`SendError`] gives the frame back, with one of three kinds of causes:
    /// [backpressure](SendError::is_backpressure) when the link's queue is full, and
    /// [`Event::Drained`](super::Event::Drained) or [`LinkSender::when_room`] then say when it is empty;
    /// [gone](SendError::is_gone) when no such link is up; [misuse](SendError::is_misuse) when no link takes such a
    /// frame.
    pub fn queue(
        &self,
        to: impl Into<To>,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        self.shared.queue(to.into(), self.lane, header, body.into())
    }

    /// Sends a frame at once: whoever finds nobody writing on the link writes, so this may make a system call. For one
    /// frame that is waited for, from a thread that does not poll the shard of the link.
    ///
    /// # Errors
    ///
    /// As [`Handle::queue`].
    pub fn send(
        &self,
        to: impl Into<To>,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<Sent, SendError> {
        self.shared.send(to.into(), self.lane, header, body.into())
    }

    /// Checks whether [`Handle::queue`] would accept a frame with a body of `body_len` bytes, so that the
    /// caller can avoid building a large body in vain. Nothing is reserved: `queue` may still fail.
    ///
    /// # Errors
    ///
    /// Returns the cause that `queue` would return now. As with `queue`, backpressure is counted and is
    /// followed by [`Event::Drained`](super::Event::Drained).
    pub fn check_send(
        &self,
        to: impl Into<To>,
        header: &GenericHeader,
        body_len: usize,
    ) -> Result<(), SendCause> {
        self.shared.check_send(to.into(), self.lane, header, body_len)
    }

    /// A sender for the link to `peer` on `lane`, if it is up.
    pub fn sender(&self, peer: ReplicaId, lane: u16) -> Option<LinkSender<S>> {
        let link = self.shared.routes.find(peer, lane)?;
        Some(LinkSender::new(Arc::clone(&self.shared), link))
    }

    /// The link to `peer` on `lane`, if it is up.
    pub fn link(&self, peer: ReplicaId, lane: u16) -> Option<LinkId> {
        self.shared.routes.find(peer, lane).map(|link| link.id())
    }

    /// Has `link` go to shard `to`, as soon as its owner gets to it. No frame is lost, doubled or
    /// out of order. Nothing happens if there is no such link or no such shard.
    pub fn move_link(&self, link: LinkId, to: usize) {
        if let Some(link) = self.shared.routes.with_id(link) {
            self.shared.mailboxes.send(link.shard(), ShardCommand::Move { link, to });
        }
    }

    /// A snapshot of the node and its links.
    pub fn stats(&self) -> NodeStats {
        let now = Instant::now();
        let counters = &self.shared.counters;
        let look = |link: &Arc<SharedLink<S>>| LinkStats {
            link: link.id(),
            peer: *link.peer(),
            address: link.address,
            shard: link.shard(),
            up_for: now.saturating_duration_since(link.since),
            received: link.received.stats(),
            sent: link.outbound.stats(),
            round_trip: link.round_trip(),
        };
        let (ended, links) =
            counters.with_ended(|| self.shared.routes.all().iter().map(look).collect::<Vec<_>>());
        NodeStats {
            keys: self.keys(&links),
            links,
            pending: counters.pending.load(Ordering::Relaxed),
            accepted: counters.accepted.load(Ordering::Relaxed),
            closed_unread: counters.closed_unread.load(Ordering::Relaxed),
            broken: counters.broken.load(Ordering::Relaxed),
            handshakes: three(counters.handshakes.all()),
            accept_errors: counters.accept_errors.load(Ordering::Relaxed),
            broken_records: counters.broken_records.all(),
            weaker_links: counters.weaker.all(),
            ended,
            links_ended: three(counters.downs.all()),
            links_renewed: counters.renewed.all(),
            dial_failures: three(counters.dial_failures.all()),
            peers: self.peers(),
            shards: self.shard_stats(),
            backpressure: counters.backpressure.load(Ordering::Relaxed),
            handshake_times: counters.handshake_times.histogram(),
            round_trips: counters.round_trips.histogram(),
        }
    }

    fn peers(&self) -> Vec<PeerStats> {
        let (settings, now) = (self.shared.settings(), self.shared.nanos(Instant::now()));
        let others = settings.mesh.members.iter().filter(|&(&peer, _)| peer != self.shared.replica);
        let look = |peer, role, lane| {
            let link = self.shared.routes.find(peer, lane);
            let heard = link.as_ref().map(|link| link.activity.last_heard(now));
            let heard = heard.or_else(|| self.shared.counters.last_life(peer, lane));
            let last_life = heard.map(|heard| Duration::from_nanos(now.saturating_sub(heard)));
            PeerStats { peer, lane, role, up: link.is_some(), last_life }
        };
        others
            .flat_map(|(&peer, &role)| (0..settings.mesh.lanes).map(move |lane| look(peer, role, lane)))
            .collect()
    }

    fn shard_stats(&self) -> Vec<ShardStats> {
        let now = self.shared.nanos(Instant::now());
        let look = |clock: &ShardClock| {
            let turned = clock.busy_since().unwrap_or(now);
            ShardStats { last_turn: Duration::from_nanos(now.saturating_sub(turned)) }
        };
        self.shared.clocks.iter().map(look).collect()
    }

    fn keys(&self, links: &[LinkStats]) -> Vec<KeyStats> {
        let settings = self.shared.settings();
        let uses = |key| {
            links.iter().filter(|link| link.peer.authentication == Authentication::PreSharedKey(key)).count()
        };
        let ring = settings.config.auth.keys.iter();
        let look = |(ring, key): (&KeyRing, KeyId)| KeyStats {
            key,
            offered: ring.is_offered(key),
            links: uses(key),
        };
        ring.flat_map(|ring| ring.ids().map(move |key| (&**ring, key))).map(look).collect()
    }

    /// How many links are up that were made with this key. One that is not offered can be dropped
    /// from the configuration of this node when that is none.
    pub fn key_in_use(&self, key: KeyId) -> usize {
        let made_with = Authentication::PreSharedKey(key);
        self.shared.routes.all().iter().filter(|link| link.peer().authentication == made_with).count()
    }

    /// How safe the node is as it runs, with everything that an operator should look at.
    pub fn security_status(&self) -> SecurityStatus {
        let mut status = SecurityStatus::of(&self.shared.settings().config, Some(self.shared.replica));
        status.add_keys(&self.stats().keys);
        status
    }

    /// Puts `config` in force: secrets, accept list, allow list, roster, limits. Nothing stays of the one before, so who
    /// has the roster in a log puts it into each file that is read ([`Config::with_nodes`]).
    ///
    /// Links whose key is no longer accepted leave with `key_retired`, spread over
    /// [`RETIRE_SPREAD`](crate::mesh::RETIRE_SPREAD), and are made anew; all others stay. Limits of
    /// frames and queues hold for links that are made from now on. [`Event::Reloaded`] says when it
    /// is in force.
    ///
    /// Names of replicas that are new are looked up, which nobody waits for.
    ///
    /// # Errors
    ///
    /// [`ReloadError`]; the old configuration then stays in force.
    ///
    /// [`Event::Reloaded`]: super::Event::Reloaded
    pub fn reload(&self, config: Config) -> Result<(), ReloadError> {
        if self.is_stopped() || self.shared.is_stopping() {
            return Err(ReloadError::Stopping);
        }
        let settings = Arc::new(self.shared.settings().reloaded(config)?);
        SecurityStatus::of(&settings.config, Some(self.shared.replica)).log(self.shared.replica);
        self.shared.mailboxes.send_to_control(ControlCommand::Reload(settings));
        Ok(())
    }

    /// Ends the node in peace: what is queued goes out, then a goodbye on each link, and what the peers still send is
    /// delivered until they have said theirs ([C-3](crate::protocol#c-3)). Connections that come in are told to come
    /// back later. Over when every shard has said [`Event::Stopped`](super::Event::Stopped), within
    /// [`Handle::leave_max`].
    pub fn shutdown(&self) {
        self.shared.begin_shutdown();
        self.shared.mailboxes.send_to_control(ControlCommand::Shutdown);
    }

    /// How long a link may take to leave: `heartbeat_timeout`, or [`LEAVE_MAX`](crate::mesh::LEAVE_MAX) where there
    /// is none.
    pub fn leave_max(&self) -> Duration {
        self.shared.settings().mesh.leave_max()
    }

    /// Whether the node has been shut down or handed over and its last link is gone, or shard 0 is.
    pub fn is_stopped(&self) -> bool {
        self.shared.is_stopped()
    }

    /// The first [`Shard`](super::Shard) that was dropped before it had stopped, by a panic of its thread, say. What it
    /// owned nobody serves any more, so the node has begun to shut down when this is said: it accepts nothing more,
    /// and the other shards get [`Event::Stopped`](super::Event::Stopped).
    pub fn lost_shard(&self) -> Option<usize> {
        self.shared.lost()
    }

    /// Waits in a task until a link to `peer` on `lane` is up, and gives the sender for it. Ready at once if one is. A
    /// replica that the configuration does not name yet may be in the next one, and is waited for. One that was taken out and
    /// comes back is waited for from [`Event::Reloaded`](super::Event::Reloaded) on.
    ///
    /// # Errors
    ///
    /// [`WaitError::Stopped`], [`WaitError::Removed`], [`WaitError::NoSuchLink`].
    pub fn when_up(&self, peer: ReplicaId, lane: u16) -> WhenUp<S> {
        WhenUp { shared: Arc::clone(&self.shared), place: (peer, lane), id: None }
    }

    /// The same in a thread, for `timeout` at most. Not in one that polls a shard: nothing would come up meanwhile.
    ///
    /// # Errors
    ///
    /// [`WaitError::TimedOut`], [`WaitError::Stopped`], [`WaitError::Removed`], [`WaitError::NoSuchLink`].
    pub fn wait_until_up(
        &self,
        peer: ReplicaId,
        lane: u16,
        timeout: Duration,
    ) -> Result<LinkSender<S>, WaitError> {
        wait(self.when_up(peer, lane), timeout)
    }
}

/// What is counted by two things, each with its count.
fn three<A, B>(counts: Vec<((A, B), u64)>) -> Vec<(A, B, u64)> {
    counts.into_iter().map(|((first, second), count)| (first, second, count)).collect()
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), lane: self.lane }
    }
}

impl<S> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("lane", &self.lane).finish_non_exhaustive()
    }
}

/// Sends on one link, from any thread, without looking for it each time: for those who send many small
/// frames. When the link is down, frames come back; the next link to the same peer has a sender of its own
/// ([`Handle::sender`](super::Handle::sender)).
///
/// ```no_run
/// # use replink_transport::frame::{Command, GenericHeader, ReplicaId};
/// # async fn of(handle: replink_transport::node::Handle) -> Result<(), Box<dyn std::error::Error>> {
/// let sender = handle.when_up(ReplicaId(1), 0).await?;
/// let header = GenericHeader::new(handle.cluster(), Command::PREPARE, 5);
/// while let Err(error) = sender.queue(&header, "hello") {
///     if !error.is_backpressure() {
///         return Err(error.into()); // this link has ended, or the frame is at fault
///     }
///     sender.when_room().await?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct LinkSender<S = Link> {
    pub(super) shared: Arc<Shared<S>>,
    pub(super) link: Arc<SharedLink<S>>,
}

impl<S: Socket> LinkSender<S> {
    pub(super) fn new(shared: Arc<Shared<S>>, link: Arc<SharedLink<S>>) -> Self {
        Self { shared, link }
    }

    /// Which link it is.
    pub fn link(&self) -> LinkId {
        self.link.id()
    }

    /// Where it leads.
    pub fn peer(&self) -> ReplicaId {
        self.link.peer().replica
    }

    /// As [`Handle::queue`](super::Handle::queue), on this link.
    ///
    /// # Errors
    ///
    /// [`SendError`], as [`Handle::queue`](super::Handle::queue); once the link has ended it says how.
    #[inline]
    pub fn queue(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendError> {
        self.shared.queue_on(Some(&self.link), header, body.into())
    }

    /// Queues a frame whose body lies in several pieces, which make one on the wire: large ones go out from where they
    /// are, and nothing is joined before.
    ///
    /// # Errors
    ///
    /// The causes of [`LinkSender::queue`]; nothing is given back, since only what is queued is cloned.
    pub fn queue_fragments(&self, header: &GenericHeader, body: &[Bytes]) -> Result<(), SendCause> {
        self.shared.queue_fragments_on(&self.link, header, body)
    }

    /// Queues a frame that can be [withdrawn](LinkSender::withdraw) while it waits: one that may be overtaken by
    /// events, as a vote of a view that ends.
    ///
    /// # Errors
    ///
    /// As [`LinkSender::queue`].
    pub fn queue_withdrawable(
        &self,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<QueuedFrame, SendError> {
        self.shared.queue_withdrawable_on(&self.link, header, body.into())
    }

    /// Takes back a frame that was queued on this link, if nobody has begun to write it: see
    /// [`SharedOutbound::withdraw`](crate::SharedOutbound::withdraw). Whether it was taken back.
    pub fn withdraw(&self, frame: QueuedFrame) -> bool {
        let withdrawn = self.link.outbound.withdraw(frame);
        if withdrawn {
            self.shared.after_write(&self.link); // there may be room now
        }
        withdrawn
    }

    /// Queues frames on this link, one behind the other, until there are no more or one is refused: the way
    /// to send many small frames. What comes behind a refused frame is not taken out of `frames`, so pass it
    /// by reference to go on with it when there is room again.
    ///
    /// `frames` is asked for the next one while the link's queue is locked, and whoever else needs that waits meanwhile,
    /// the node too: it must neither wait for anything nor call anything of this node.
    ///
    /// # Errors
    ///
    /// As [`LinkSender::queue`]; the frames before the one that is given back are queued.
    pub fn queue_all<H: Borrow<GenericHeader>, B: Into<Bytes>>(
        &self,
        frames: impl IntoIterator<Item = (H, B)>,
    ) -> Result<(), SendError> {
        self.shared.queue_all_on(&self.link, frames)
    }

    /// As [`Handle::send`](super::Handle::send), on this link.
    ///
    /// # Errors
    ///
    /// As [`LinkSender::queue`].
    pub fn send(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<Sent, SendError> {
        self.shared.send_on(Some(&self.link), header, body.into())
    }

    /// Waits in a task until all that was queued on this link is written: what to do when a frame came back with
    /// [backpressure](SendCause::is_backpressure). Ready at once if nothing waits. Others may fill the queue again
    /// before the one who waited has sent, so this belongs into a loop. While others keep the queue from ever being empty it
    /// is not ready: let all who send much on a link wait, or send by one task.
    ///
    /// # Errors
    ///
    /// [`WaitError::Gone`].
    pub fn when_room(&self) -> WhenRoom<S> {
        WhenRoom { shared: Arc::clone(&self.shared), link: Arc::clone(&self.link), id: None }
    }

    /// The same in a thread, for `timeout` at most. Not in one that polls a shard: nothing would be written meanwhile.
    ///
    /// # Errors
    ///
    /// [`WaitError::TimedOut`], [`WaitError::Gone`].
    pub fn wait_for_room(&self, timeout: Duration) -> Result<(), WaitError> {
        wait(self.when_room(), timeout)
    }
}

impl<S> Clone for LinkSender<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), link: Arc::clone(&self.link) }
    }
}

impl<S: Socket> fmt::Debug for LinkSender<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSender")
            .field("link", &self.link())
            .field("peer", &self.peer())
            .finish_non_exhaustive()
    }
}

/// Where a frame goes: to a replica, on a lane of its own choice or another.
///
/// ```
/// use replink_transport::frame::ReplicaId;
/// use replink_transport::node::To;
///
/// let follower = ReplicaId(1);
/// let votes: To = follower.into(); // on the lane of the shard, or 0
/// let snapshots: To = (follower, 1).into();
/// # let _ = (votes, snapshots);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct To {
    pub(super) peer: ReplicaId,
    /// `None` for the lane of whoever sends.
    pub(super) lane: Option<u16>,
    /// The link whose place is meant.
    pub(super) back: Option<LinkId>,
}

impl To {
    /// Back to where a frame came from: the `link`, `peer` and `lane` of an [`Event::Frame`](super::Event::Frame). Where
    /// a newer link has that place by now it goes out on that one, if it leads to the same process of the peer; not if
    /// the peer was restarted.
    pub fn back(link: LinkId, peer: ReplicaId, lane: u16) -> Self {
        Self { peer, lane: Some(lane), back: Some(link) }
    }
}

impl From<ReplicaId> for To {
    /// On lane 0, or on the shard's lane where a shard or its handle sends.
    fn from(peer: ReplicaId) -> Self {
        Self { peer, lane: None, back: None }
    }
}

impl From<(ReplicaId, u16)> for To {
    /// On this lane.
    fn from((peer, lane): (ReplicaId, u16)) -> Self {
        Self { peer, lane: Some(lane), back: None }
    }
}

/// A link to a replica that is up, once there is one: made by [`Handle::when_up`]. For any runtime; does nothing
/// unless it is polled, and may be dropped at any time.
#[must_use = "a future does nothing unless it is awaited"]
pub struct WhenUp<S = Link> {
    shared: Arc<Shared<S>>,
    place: (ReplicaId, u16),
    id: Option<u64>,
}

impl<S: Socket> Future for WhenUp<S> {
    type Output = Result<LinkSender<S>, WaitError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { shared, place, id } = &mut *self;
        shared.routes.link_waiters.add(id, context.waker());
        if shared.is_stopped() {
            return Poll::Ready(Err(WaitError::Stopped));
        }
        if shared.is_impossible_link(place.0, place.1) {
            return Poll::Ready(Err(WaitError::NoSuchLink));
        }
        if shared.was_removed(place.0) {
            return Poll::Ready(Err(WaitError::Removed));
        }
        // One that has ended may still stand there: its shard has yet to see the end.
        let link = shared.routes.find(place.0, place.1).filter(|link| link.outbound.ended().is_none());
        match link {
            Some(link) => Poll::Ready(Ok(LinkSender::new(Arc::clone(shared), link))),
            None => Poll::Pending,
        }
    }
}

impl<S> Drop for WhenUp<S> {
    fn drop(&mut self) {
        self.shared.routes.link_waiters.remove(self.id);
    }
}

impl<S> fmt::Debug for WhenUp<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WhenUp").field("place", &self.place).finish_non_exhaustive()
    }
}

/// Room on a link, once all that was queued on it is written: made by [`LinkSender::when_room`]. For any runtime;
/// does nothing unless it is polled, and may be dropped at any time.
#[must_use = "a future does nothing unless it is awaited"]
pub struct WhenRoom<S: Socket = Link> {
    shared: Arc<Shared<S>>,
    link: Arc<SharedLink<S>>,
    id: Option<u64>,
}

impl<S: Socket> Future for WhenRoom<S> {
    type Output = Result<(), WaitError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { shared, link, id } = &mut *self;
        link.capacity_waiters.add(id, context.waker());
        if let Some(cause) = link.outbound.ended() {
            return Poll::Ready(Err(WaitError::Gone(cause)));
        }
        if link.outbound.stats().queued_frames == 0 {
            return Poll::Ready(Ok(()));
        }
        // The owner looks, and tells when it is empty.
        shared.request_drained(link);
        Poll::Pending
    }
}

impl<S: Socket> Drop for WhenRoom<S> {
    fn drop(&mut self) {
        self.link.capacity_waiters.remove(self.id);
    }
}

impl<S: Socket> fmt::Debug for WhenRoom<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WhenRoom").field("link", &self.link.id()).finish_non_exhaustive()
    }
}
