//! What all shards and handles of a node share.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId, Status};

use super::event::RejectedBy;
use super::handle::To;
use super::lane::PeerLane;
use super::link::SharedLink;
use super::liveness::{Heartbeats, ShardClock};
use super::mailbox::{ControlCommand, LinkReport, Mailboxes, ShardCommand};
use super::settings::Settings;
use super::stats::{DurationCounter, EndedStats, Tally};
use super::wait::Waiters;
use crate::driver::Socket;
use crate::exchange::UnreachableReason;
use crate::memory::FrameMemory;
use crate::mesh::{CommandPolicy, DownReason, LinkId, Loss, MeshSettings, Role};
use crate::{QueuedFrame, SendCause, SendError, Sent};

/// In the place of the number of a shard that is gone.
const NONE_LOST: usize = usize::MAX;

pub(super) struct Shared<S> {
    /// The zero of the node's time.
    epoch: Instant,
    pub(super) replica: ReplicaId,
    /// By which the embedder's commands are restricted; fixed.
    commands: CommandPolicy,
    roles: Roles,
    /// The embedder's memory for received frames.
    pub(super) memory: Option<Arc<dyn FrameMemory>>,
    pub(super) mailboxes: Arc<Mailboxes<S>>,
    pub(super) routes: Routes<S>,
    pub(super) clocks: Vec<ShardClock>,
    pub(super) counters: Arc<Counters>,
    stopped: AtomicBool,
    lost: AtomicUsize,
    /// Whether somebody has asked for its end: by a shutdown, or in favour of another process.
    ending: AtomicBool,
    /// Whether that is so because somebody has shut it down.
    shut_down: AtomicBool,
    /// A second handle to the listener, to be given to another process.
    listener: Mutex<Option<TcpListener>>,
    settings: Mutex<Arc<Settings>>,
    /// Replicas that a configuration before had.
    removed: Mutex<BTreeSet<ReplicaId>>,
}

/// What shard 0 counts.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) pending: AtomicU32,
    pub(super) accepted: AtomicU64,
    pub(super) closed_unread: AtomicU64,
    pub(super) broken: AtomicU64,
    pub(super) accept_errors: AtomicU64,
    /// By whichever shard has the link.
    pub(super) broken_records: CounterMap<ReplicaId>,
    /// Links that came up weaker than this end would have had them, by peer.
    pub(super) weaker: CounterMap<ReplicaId>,
    /// Attempts that came to nothing.
    pub(super) dial_failures: CounterMap<(ReplicaId, UnreachableReason)>,
    /// Links that are down, by [`DownReason::name`].
    pub(super) downs: CounterMap<(ReplicaId, &'static str)>,
    pub(super) renewed: CounterMap<ReplicaId>,
    /// Frames that were given back, by whoever sends.
    pub(super) backpressure: AtomicU64,
    pub(super) handshake_times: DurationCounter,
    pub(super) round_trips: DurationCounter,
    /// When links that are down last showed life, in nanoseconds of the node's time.
    last_heard: Mutex<BTreeMap<PeerLane, u64>>,
    pub(super) handshakes: CounterMap<(Status, RejectedBy)>,
    ended: Mutex<EndedStats>,
}

/// What is counted rarely, each kind by itself; a kind of which there was none is not named.
pub(super) struct CounterMap<K>(Mutex<BTreeMap<K, u64>>);

impl<K> Default for CounterMap<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Copy + Ord> CounterMap<K> {
    pub(super) fn count(&self, kind: K) {
        *lock(&self.0).entry(kind).or_default() += 1;
    }

    pub(super) fn all(&self) -> Vec<(K, u64)> {
        lock(&self.0).iter().map(|(&kind, &count)| (kind, count)).collect()
    }
}

impl<S: Socket> Shared<S> {
    pub(super) fn new(
        settings: Settings,
        memory: Option<Arc<dyn FrameMemory>>,
        mailboxes: Arc<Mailboxes<S>>,
        epoch: Instant,
    ) -> Self {
        Self {
            epoch,
            replica: settings.endpoint.local().replica,
            commands: settings.commands,
            roles: Roles::new(&settings.mesh),
            memory,
            routes: Routes::new(),
            clocks: (0..mailboxes.shard_count()).map(|_| ShardClock::default()).collect(),
            counters: Arc::default(),
            stopped: AtomicBool::new(false),
            lost: AtomicUsize::new(NONE_LOST),
            ending: AtomicBool::new(false),
            shut_down: AtomicBool::new(false),
            listener: Mutex::new(None),
            settings: Mutex::new(Arc::new(settings)),
            removed: Mutex::default(),
            mailboxes,
        }
    }

    /// Nanoseconds of the node's time.
    pub(super) fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.epoch).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn instant(&self, nanos: u64) -> Instant {
        self.epoch + Duration::from_nanos(nanos)
    }

    pub(super) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.settings))
    }

    pub(super) fn set_settings(&self, settings: &Arc<Settings>) {
        let before = std::mem::replace(&mut *lock(&self.settings), Arc::clone(settings));
        self.roles.set(&settings.mesh);
        let mut removed = lock(&self.removed);
        removed.extend(before.mesh.members.keys());
        removed.retain(|replica| !settings.mesh.members.contains_key(replica));
        drop(removed);
        self.routes.link_waiters.wake(); // who waits for one of them
    }

    /// Whether a configuration before had a replica that this one has not.
    pub(super) fn was_removed(&self, replica: ReplicaId) -> bool {
        lock(&self.removed).contains(&replica)
    }

    pub(super) fn set_listener(&self, listener: TcpListener) {
        *lock(&self.listener) = Some(listener);
    }

    pub(super) fn clone_listener(&self) -> io::Result<Option<TcpListener>> {
        lock(&self.listener).as_ref().map(TcpListener::try_clone).transpose()
    }

    /// Gives up the second handle: as long as there is one, the system takes connections.
    pub(super) fn close_listener(&self) {
        *lock(&self.listener) = None;
    }

    /// The node is to end. Whether nobody has asked for that before.
    pub(super) fn begin_stopping(&self) -> bool {
        !self.ending.swap(true, Ordering::AcqRel)
    }

    /// The same, where somebody wants the end, and may drop shards before it is there.
    pub(super) fn begin_shutdown(&self) {
        self.shut_down.store(true, Ordering::Release);
        self.begin_stopping();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.ending.load(Ordering::Acquire)
    }

    pub(super) fn set_stopped(&self) {
        self.close_listener();
        self.stopped.store(true, Ordering::SeqCst);
        self.routes.link_waiters.wake();
    }

    /// A shard is gone that had not stopped: its thread has ended, or panicked. What it owned nobody serves any more,
    /// so the node is at its end: without shard 0 at once, else in peace.
    pub(super) fn shard_lost(&self, shard: usize) {
        let first = self.lost.compare_exchange(NONE_LOST, shard, Ordering::AcqRel, Ordering::Acquire).is_ok();
        if thread::panicking() || first && !self.shut_down.load(Ordering::Acquire) {
            tracing::error!(
                replica = %self.replica,
                shard,
                "a shard was dropped, by a panic or before the node was shut down: this replica leaves its peers"
            );
        }
        self.begin_stopping();
        if shard > 0 {
            return self.mailboxes.send_to_control(ControlCommand::Shutdown);
        }
        self.set_stopped();
        for other in 1..self.mailboxes.shard_count() {
            self.mailboxes.send(other, ShardCommand::Abort);
        }
    }

    /// The first shard that is gone without having stopped.
    pub(super) fn lost(&self) -> Option<usize> {
        Some(self.lost.load(Ordering::Acquire)).filter(|&shard| shard != NONE_LOST)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Sends, from any thread; `lane` is that of whoever does.
    pub(super) fn send(
        &self,
        to: To,
        lane: u16,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<Sent, SendError> {
        self.on_found(to, lane, header, body, |link, header, body| self.send_on(link, header, body))
    }

    /// Queues a frame, to go out when the link's owner is polled.
    pub(super) fn queue(
        &self,
        to: To,
        lane: u16,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<(), SendError> {
        self.on_found(to, lane, header, body, |link, header, body| self.queue_on(link, header, body))
    }

    #[inline]
    fn find(&self, to: To, lane: u16) -> Option<Arc<SharedLink<S>>> {
        let found = self.routes.find(to.peer, to.lane.unwrap_or(lane)).or_else(|| match to.lane {
            Some(_) => None,
            // H-13, H-12: such a peer has this lane and no other.
            None => self.routes.find(to.peer, 0).filter(|link| link.is_single_lane()),
        });
        found.filter(|found| to.back.is_none_or(|link| found.is_or_succeeds(link)))
    }

    /// Whether there never is a link to `peer` on `lane`: both stay as they are while the node runs.
    pub(super) fn is_impossible_link(&self, peer: ReplicaId, lane: u16) -> bool {
        peer == self.replica || lane >= self.settings().mesh.lanes
    }

    /// Runs the checks of [`Shared::queue`] without queueing anything.
    pub(super) fn check_send(
        &self,
        to: To,
        lane: u16,
        header: &GenericHeader,
        body_len: usize,
    ) -> Result<(), SendCause> {
        let check = |link: Option<&SharedLink<S>>, header: &GenericHeader, no_body| {
            self.give(link, header, no_body, |link, no_body| {
                link.outbound.check(header, body_len).map_err(|cause| SendError::new(*header, no_body, cause))
            })
        };
        self.on_found(to, lane, header, Bytes::new(), check).map_err(|error| error.cause())
    }

    /// Gives a frame to the link that is found; or to the one that has just taken its place.
    #[inline]
    fn on_found<T>(
        &self,
        to: To,
        lane: u16,
        header: &GenericHeader,
        body: Bytes,
        give: impl Fn(Option<&SharedLink<S>>, &GenericHeader, Bytes) -> Result<T, SendError>,
    ) -> Result<T, SendError> {
        let link = self.find(to, lane);
        match give(link.as_deref(), header, body) {
            Err(error)
                if error.cause() == SendCause::NotConnected
                    && self.is_impossible_link(to.peer, to.lane.unwrap_or(lane)) =>
            {
                let (header, body) = error.into_frame();
                Err(SendError::new(header, body, SendCause::NoSuchLink))
            }
            Err(error) if error.cause() == SendCause::Leaving => match self.find(to, lane) {
                Some(newer) if link.is_none_or(|link| link.id() != newer.id()) => {
                    let (header, body) = error.into_frame();
                    give(Some(&newer), &header, body)
                }
                _ => Err(error),
            },
            result => result,
        }
    }

    pub(super) fn queue_on(
        &self,
        link: Option<&SharedLink<S>>,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<(), SendError> {
        self.give(link, header, body, |link, body| link.outbound.queue(header, body))
    }

    pub(super) fn queue_withdrawable_on(
        &self,
        link: &SharedLink<S>,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<QueuedFrame, SendError> {
        self.give(Some(link), header, body, |link, body| link.outbound.queue_withdrawable(header, body))
    }

    pub(super) fn queue_fragments_on(
        &self,
        link: &SharedLink<S>,
        header: &GenericHeader,
        body: &[Bytes],
    ) -> Result<(), SendCause> {
        if self.forbids(self.replica, header.command) {
            return Err(SendCause::Denied(header.command));
        }
        link.outbound.queue_fragments(header, body).inspect_err(|cause| self.note_backpressure(link, *cause))
    }

    pub(super) fn queue_all_on<H: Borrow<GenericHeader>, B: Into<Bytes>>(
        &self,
        link: &SharedLink<S>,
        frames: impl IntoIterator<Item = (H, B)>,
    ) -> Result<(), SendError> {
        if self.restricts_commands() {
            let mut frames = frames.into_iter();
            return frames
                .try_for_each(|(header, body)| self.queue_on(Some(link), header.borrow(), body.into()));
        }
        link.outbound.queue_all(frames).inspect_err(|error| self.note_backpressure(link, error.cause()))
    }

    /// Whether there is any role that forbids something.
    pub(super) fn restricts_commands(&self) -> bool {
        self.commands.is_restricted()
    }

    /// Whether the role of `replica`, this one or another, forbids it to send `command`.
    pub(super) fn forbids(&self, replica: ReplicaId, command: Command) -> bool {
        self.restricts_commands()
            && !self.roles.of(replica).is_some_and(|role| self.commands.permits(role, command))
    }

    pub(super) fn send_on(
        &self,
        link: Option<&SharedLink<S>>,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<Sent, SendError> {
        self.give(link, header, body, |link, body| {
            // Also where something is left: the owner may have come while this thread was at it.
            link.outbound.send(header, body).inspect(|_| self.after_write(link))
        })
    }

    /// Gives a frame to `link`, if there is one and our role permits the frame.
    #[inline]
    fn give<T>(
        &self,
        link: Option<&SharedLink<S>>,
        header: &GenericHeader,
        body: Bytes,
        give: impl FnOnce(&SharedLink<S>, Bytes) -> Result<T, SendError>,
    ) -> Result<T, SendError> {
        if self.forbids(self.replica, header.command) {
            return Err(SendError::new(*header, body, SendCause::Denied(header.command)));
        }
        let Some(link) = link else { return Err(SendError::new(*header, body, SendCause::NotConnected)) };
        give(link, body).inspect_err(|error| self.note_backpressure(link, error.cause()))
    }

    /// A frame was given back.
    fn note_backpressure(&self, link: &SharedLink<S>, cause: SendCause) {
        if cause.is_backpressure() {
            self.counters.backpressure.fetch_add(1, Ordering::Relaxed);
            self.request_drained(link);
        }
    }

    /// Somebody wants to know when all that is queued on `link` is written. That may have happened before the owner
    /// could know that it matters.
    pub(super) fn request_drained(&self, link: &SharedLink<S>) {
        link.drain_requested.store(true, Ordering::Release);
        if link.owner.force_flush_request() {
            self.tell_owner(link);
        }
    }

    /// To be called when this thread may have written on `link`. The owner may have come meanwhile
    /// to see whether there is room, and have found this thread at it: then it has to come again.
    pub(super) fn after_write(&self, link: &SharedLink<S>) {
        // The owner may be at work for long.
        if link.capacity_waiters.has_waiters() && link.outbound.is_empty() {
            link.capacity_waiters.wake();
        }
        if link.drain_requested.load(Ordering::Acquire) {
            self.attend(link);
        }
    }

    /// Ends a link that no shard has any more.
    pub(super) fn abort_orphan(&self, link: &SharedLink<S>) {
        link.abort();
        self.routes.remove(link);
        let report = LinkReport::Disconnected(DownReason::Lost(Loss::Unserved));
        self.mailboxes.send_to_control(ControlCommand::Report { link: link.id(), report });
    }

    fn attend(&self, link: &SharedLink<S>) {
        if link.owner.request_flush() {
            self.tell_owner(link);
        }
    }

    fn tell_owner(&self, link: &SharedLink<S>) {
        self.mailboxes.send(link.shard(), ShardCommand::Flush(Arc::clone(&link.owner)));
    }
}

impl<S: Socket> Heartbeats for Shared<S> {
    fn interval(&self) -> Option<Duration> {
        (!self.is_stopped()).then(|| self.settings().mesh.heartbeat_interval)
    }

    fn control_busy_for(&self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.instant(self.clocks[0].busy_since()?)))
    }

    fn ping_all(&self, now: Instant) {
        for link in self.routes.all() {
            if link.ping(now) {
                self.after_write(&link);
            }
        }
    }
}

impl Counters {
    pub(super) fn count_handshake(&self, status: Status, by: RejectedBy) {
        self.handshakes.count((status, by));
    }

    /// Records when the peer was last heard on a link that is down.
    pub(super) fn record_last_heard(&self, target: PeerLane, heard: u64) {
        let mut lives = lock(&self.last_heard);
        let last = lives.entry(target).or_default();
        *last = heard.max(*last);
    }

    /// When a link that is down last showed life.
    pub(super) fn last_life(&self, peer: ReplicaId, lane: u16) -> Option<u64> {
        lock(&self.last_heard).get(&PeerLane { peer, lane }).copied()
    }

    /// Replicas that are not on the roster any more are forgotten.
    pub(super) fn retain_last_heard(&self, stays: impl Fn(PeerLane) -> bool) {
        lock(&self.last_heard).retain(|&target, _| stays(target));
    }

    /// Counts what a link has done that is no longer up, as far as that was not `counted` before.
    pub(super) fn count_ended<S: Socket>(&self, link: &SharedLink<S>, tally: &mut Tally) {
        lock(&self.ended).count(link.received.stats(), link.outbound.stats(), tally);
    }

    /// A link is no longer up. It goes into the counts at once with the `change` that takes it out of the routes, so that nobody
    /// sees it twice, or not at all.
    pub(super) fn retire<S: Socket>(&self, link: &SharedLink<S>, tally: &mut Tally, change: impl FnOnce()) {
        let mut ended = lock(&self.ended);
        change();
        ended.links += u64::from(tally.begin());
        ended.count(link.received.stats(), link.outbound.stats(), tally);
        drop(ended); // a waker may do anything
        link.capacity_waiters.wake();
    }

    /// What has ended, and what `look` sees of the links that have not.
    pub(super) fn with_ended<T>(&self, look: impl FnOnce() -> T) -> (EndedStats, T) {
        let ended = lock(&self.ended);
        let seen = look();
        (*ended, seen)
    }
}

/// A thread that panicked has left nothing half done: each lock is held for a plain copy.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The links that are up.
pub(super) struct Routes<S> {
    table: RwLock<Table<S>>,
    /// Who waits for one to come up, or for the end of the node.
    pub(super) link_waiters: Waiters,
}

/// By peer and lane.
type Table<S> = BTreeMap<(ReplicaId, u16), Arc<SharedLink<S>>>;

impl<S: Socket> Routes<S> {
    pub(super) fn new() -> Self {
        Self { table: RwLock::new(BTreeMap::new()), link_waiters: Waiters::default() }
    }

    pub(super) fn find(&self, peer: ReplicaId, lane: u16) -> Option<Arc<SharedLink<S>>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).get(&(peer, lane)).cloned()
    }

    pub(super) fn with_id(&self, link: LinkId) -> Option<Arc<SharedLink<S>>> {
        self.all().into_iter().find(|shared| shared.id() == link)
    }

    pub(super) fn contains(&self, link: &SharedLink<S>) -> bool {
        self.find(link.peer().replica, link.peer().lane).is_some_and(|found| found.id() == link.id())
    }

    pub(super) fn all(&self) -> Vec<Arc<SharedLink<S>>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Gives `link` its place, whichever had it. Nobody is woken.
    pub(super) fn insert(&self, link: &Arc<SharedLink<S>>) {
        let key = (link.peer().replica, link.peer().lane);
        self.table.write().unwrap_or_else(PoisonError::into_inner).insert(key, Arc::clone(link));
    }

    /// Takes `link` out, unless another one has its place already.
    pub(super) fn remove(&self, link: &SharedLink<S>) {
        let key = (link.peer().replica, link.peer().lane);
        let mut routes = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if routes.get(&key).is_some_and(|current| current.id() == link.id()) {
            routes.remove(&key);
        }
    }
}

/// By replica id: 0 for one that never was on the roster, else its role there. What one that was taken out has sent before
/// is delivered as ever; whether there may be a link with it is the mesh's affair.
pub(super) struct Roles([AtomicU8; 256]);

const VOTER: u8 = 1;
const STANDBY: u8 = 2;

impl Roles {
    pub(super) fn new(settings: &MeshSettings) -> Self {
        let roles = Self([const { AtomicU8::new(0) }; 256]);
        roles.set(settings);
        roles
    }

    pub(super) fn set(&self, settings: &MeshSettings) {
        for (&ReplicaId(replica), role) in &settings.members {
            let number = match role {
                Role::Voter => VOTER,
                Role::Standby => STANDBY,
            };
            self.0[usize::from(replica)].store(number, Ordering::Relaxed);
        }
    }

    pub(super) fn of(&self, replica: ReplicaId) -> Option<Role> {
        match self.0[usize::from(replica.0)].load(Ordering::Relaxed) {
            VOTER => Some(Role::Voter),
            STANDBY => Some(Role::Standby),
            _ => None,
        }
    }
}
