//! The state that all shards and handles of a node share.

use std::collections::BTreeSet;
use std::io;
use std::mem;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::{ClusterId, Command, ReplicaId};

use super::lane::PeerLane;
use super::layer::LayerState;
use super::link::{LinkOwner, OpenLink, OwnedLink, SharedLink};
use super::liveness::{self, Activity, Heartbeats, ShardClock};
use super::mailbox::{ControlCommand, LinkReport, Mailboxes, ShardCommand};
use super::routes::Routes;
use super::settings::{ReloadError, Settings};
use super::stats::{Counters, Tally};
use crate::config::Config;
use crate::driver::{Clock, Socket};
use crate::memory::FrameMemory;
use crate::mesh::{CommandPolicy, DownReason, Loss, MeshSettings, Role};
use crate::outbound::FollowUp;

/// The value of `Shared::lost_shard` while no shard has been lost.
const NO_SHARD: usize = usize::MAX;

/// The state behind every `Shard` and `Handle` of one node.
pub(super) struct Shared<S> {
    /// The origin of the times that are stored as nanoseconds.
    epoch: Instant,
    /// The clock of the drivers.
    clock: Clock,
    pub(super) replica: ReplicaId,
    /// The ID that every frame carries. A reload does not change it.
    pub(super) cluster: ClusterId,
    /// Which commands each role may send. A reload does not change it.
    commands: CommandPolicy,
    /// Whether `commands` forbids anything. It is checked for every frame.
    restricts_commands: bool,
    roles: Roles,
    /// See [`Shared::idle_poll_interval`]. In nanoseconds.
    idle_poll_interval: AtomicU64,
    /// The embedder's allocator for received frames.
    memory: Option<Arc<dyn FrameMemory>>,
    pub(super) mailboxes: Arc<Mailboxes<S>>,
    pub(super) routes: Routes<S>,
    /// One clock per shard.
    pub(super) clocks: Vec<ShardClock>,
    pub(super) counters: Arc<Counters>,
    /// Whether a shutdown, a hand-off or a lost shard has begun to end the node.
    stopping: AtomicBool,
    /// Whether the embedder asked for a shutdown. It may then drop shards early without an error being
    /// logged.
    shutdown_requested: AtomicBool,
    stopped: AtomicBool,
    /// The first shard that was dropped before it had stopped.
    lost_shard: AtomicUsize,
    /// A duplicate of the listening socket, for a hand-off.
    listener: Mutex<Option<TcpListener>>,
    /// The settings in force. Control replaces them on a reload.
    settings: Mutex<Arc<Settings>>,
    /// The settings of the last reload that was accepted. Control may not have applied them yet.
    accepted_settings: Mutex<Arc<Settings>>,
    /// The replicas that a reload has removed from the roster.
    removed: Mutex<BTreeSet<ReplicaId>>,
    pub(super) layer: LayerState,
}

impl<S: Socket> Shared<S> {
    pub(super) fn new(
        settings: Settings,
        memory: Option<Arc<dyn FrameMemory>>,
        mailboxes: Arc<Mailboxes<S>>,
        epoch: Instant,
        clock: Clock,
    ) -> Self {
        let settings = Arc::new(settings);
        Self {
            epoch,
            clock,
            replica: settings.endpoint.local().replica,
            cluster: settings.endpoint.local().cluster,
            commands: settings.commands,
            restricts_commands: settings.commands.is_restricted(),
            roles: Roles::new(&settings.mesh),
            idle_poll_interval: idle_poll_nanos(&settings.mesh).into(),
            memory,
            routes: Routes::new(),
            clocks: (0..mailboxes.shard_count()).map(|_| ShardClock::default()).collect(),
            counters: Arc::default(),
            stopping: AtomicBool::new(false),
            shutdown_requested: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            lost_shard: AtomicUsize::new(NO_SHARD),
            listener: Mutex::new(None),
            settings: Mutex::new(Arc::clone(&settings)),
            accepted_settings: Mutex::new(settings),
            removed: Mutex::default(),
            layer: LayerState::default(),
            mailboxes,
        }
    }

    /// Returns the drivers' current time.
    pub(super) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Converts an instant to nanoseconds since the node's epoch.
    pub(super) fn nanos(&self, at: Instant) -> u64 {
        liveness::as_nanos(at.saturating_duration_since(self.epoch))
    }

    /// The inverse of [`Shared::nanos`].
    pub(super) fn instant(&self, nanos: u64) -> Instant {
        self.epoch + Duration::from_nanos(nanos)
    }

    // Settings.

    pub(super) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.settings))
    }

    /// Returns the settings of the last reload that was accepted.
    pub(super) fn accepted_settings(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.accepted_settings))
    }

    /// Derives new settings from the ones last accepted, and passes them to control. Reloads from several threads
    /// take effect in the order in which they were accepted.
    pub(super) fn reload(
        &self,
        config: impl FnOnce(&Config) -> Result<Config, ReloadError>,
    ) -> Result<Arc<Settings>, ReloadError> {
        if self.is_stopped() || self.is_stopping() {
            return Err(ReloadError::Stopping);
        }
        let mut accepted = lock(&self.accepted_settings);
        *accepted = Arc::new(accepted.reloaded(config(&accepted.config)?)?);
        self.layer.settings_changed();
        self.mailboxes.send_to_control(ControlCommand::Reload(Arc::clone(&accepted)));
        Ok(Arc::clone(&accepted))
    }

    /// Publishes reloaded settings to all threads.
    pub(super) fn set_settings(&self, settings: &Arc<Settings>) {
        let previous = mem::replace(&mut *lock(&self.settings), Arc::clone(settings));
        self.roles.update(&settings.mesh);
        self.idle_poll_interval.store(idle_poll_nanos(&settings.mesh), Ordering::Relaxed);
        let mut removed = lock(&self.removed);
        removed.extend(previous.mesh.members.keys());
        removed.retain(|replica| !settings.mesh.members.contains_key(replica));
        drop(removed);
        self.routes.link_waiters.wake(); // Some may wait for a removed replica.
    }

    /// Returns a quarter of the time after which a shard that is not polled counts as stalled.
    #[inline]
    pub(super) fn idle_poll_interval(&self) -> Duration {
        Duration::from_nanos(self.idle_poll_interval.load(Ordering::Relaxed))
    }

    /// Returns whether a reload has removed `replica` from the roster.
    pub(super) fn was_removed(&self, replica: ReplicaId) -> bool {
        lock(&self.removed).contains(&replica)
    }

    /// Returns whether `target` can never have a link, whatever is reloaded.
    pub(super) fn is_impossible_link(&self, target: PeerLane) -> bool {
        target.peer == self.replica || target.lane >= self.settings().mesh.lanes
    }

    /// Returns whether the command policy forbids anything at all.
    #[inline]
    pub(super) fn restricts_commands(&self) -> bool {
        self.restricts_commands
    }

    /// Returns whether the role of `replica`, which may be this one, forbids it to send `command`.
    #[inline]
    pub(super) fn forbids(&self, replica: ReplicaId, command: Command) -> bool {
        self.restricts_commands()
            && !self.roles.get(replica).is_some_and(|role| self.commands.permits(role, command))
    }

    /// Like [`Shared::forbids`], but leaves the message layer's command to that layer.
    #[inline]
    pub(super) fn denies(&self, replica: ReplicaId, command: Command) -> bool {
        self.forbids(replica, command) && !self.layer.checks(command)
    }

    // The duplicate listener.

    pub(super) fn set_listener(&self, listener: TcpListener) {
        *lock(&self.listener) = Some(listener);
    }

    pub(super) fn clone_listener(&self) -> io::Result<Option<TcpListener>> {
        lock(&self.listener).as_ref().map(TcpListener::try_clone).transpose()
    }

    /// Closes the duplicate. The kernel keeps completing connections while any copy is open.
    pub(super) fn close_listener(&self) {
        *lock(&self.listener) = None;
    }

    // Stopping.

    /// Marks the node as stopping. Returns `false` if it already was.
    pub(super) fn begin_stopping(&self) -> bool {
        !self.stopping.swap(true, Ordering::AcqRel)
    }

    /// Marks the node as stopping at the embedder's request.
    pub(super) fn begin_shutdown(&self) {
        self.shutdown_requested.store(true, Ordering::Release);
        self.begin_stopping();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(super) fn set_stopped(&self) {
        self.close_listener();
        self.stopped.store(true, Ordering::SeqCst);
        self.routes.link_waiters.wake();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Ends the node because `shard` was dropped before it had stopped.
    ///
    /// The node shuts down gracefully if control is still there, and at once if shard 0 was lost.
    pub(super) fn shard_lost(&self, shard: usize) {
        let is_first =
            self.lost_shard.compare_exchange(NO_SHARD, shard, Ordering::AcqRel, Ordering::Acquire).is_ok();
        let replica = self.replica;
        if thread::panicking() {
            tracing::error!(%replica, shard, "a shard was dropped by a panic; this replica is closing its links");
        } else if is_first && !self.shutdown_requested.load(Ordering::Acquire) {
            tracing::error!(
                %replica,
                shard,
                "a shard was dropped before the node was shut down; this replica is closing its links"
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

    /// Returns the first shard that was dropped before it had stopped.
    pub(super) fn lost(&self) -> Option<usize> {
        Some(self.lost_shard.load(Ordering::Acquire)).filter(|&shard| shard != NO_SHARD)
    }

    // Links.

    /// Creates a link of this node.
    pub(super) fn new_link(
        &self,
        mut open: OpenLink<S>,
        address: SocketAddr,
        owner: LinkOwner,
        now: Instant,
    ) -> OwnedLink<S> {
        if let Some(memory) = &self.memory {
            open.inbound = open.inbound.with_memory(Arc::clone(memory));
        }
        OwnedLink::new(open, address, owner, Activity::new(self.nanos(now)), Arc::clone(&self.mailboxes), now)
    }

    /// Sends a ping on `link`, from any thread.
    pub(super) fn ping(&self, link: &SharedLink<S>, now: Instant) {
        if link.ping(now) {
            self.after_write(link);
        }
    }

    /// Asks the owner of `link` to notify senders once its queue is empty, which it may already be.
    pub(super) fn request_drained(&self, link: &SharedLink<S>) {
        link.drain_requested.store(true, Ordering::Release);
        if link.owner.force_flush_request() {
            self.send_flush(link);
        }
    }

    /// Gets a frame written that this thread has appended to the queue of `link`.
    #[inline]
    pub(super) fn after_append(&self, link: &SharedLink<S>, follow_up: FollowUp) {
        if follow_up == FollowUp::Flush && link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    /// Must be called after this thread may have written on `link`.
    ///
    /// The owner may have tried to flush during that write and found the queue busy, so it must check again.
    pub(super) fn after_write(&self, link: &SharedLink<S>) {
        // Wake waiters from here, because the owner's embedder may be busy for a long time.
        if link.capacity_waiters.has_waiters() && link.outbound.is_empty() {
            link.capacity_waiters.wake();
        }
        if link.drain_requested.load(Ordering::Acquire) && link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    /// Asks the owner of `link` to write its queue.
    pub(super) fn request_flush(&self, link: &SharedLink<S>) {
        if link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    fn send_flush(&self, link: &SharedLink<S>) {
        self.mailboxes.send(link.shard(), ShardCommand::Flush(Arc::clone(&link.owner)));
    }

    /// Moves a link's traffic into the totals of ended links, and takes it out of the routes with `unroute`.
    ///
    /// Both happen under one lock, so a statistics snapshot counts the link exactly once.
    pub(super) fn retire(&self, link: &SharedLink<S>, tally: &mut Tally, unroute: impl FnOnce()) {
        let mut ended = self.counters.ended();
        unroute();
        ended.add(link.received.stats(), link.outbound.stats(), tally);
        drop(ended); // A waker may run arbitrary code, including `Handle::stats`.
        link.capacity_waiters.wake();
    }

    /// Ends a link whose shard is being dropped.
    pub(super) fn abort_orphan(&self, link: &SharedLink<S>) {
        link.abort();
        self.routes.remove(link);
        let report = LinkReport::Disconnected(DownReason::Lost(Loss::Unserved));
        self.mailboxes.send_to_control(ControlCommand::Report { link: link.id(), report });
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
            self.ping(&link, now);
        }
    }
}

/// The role of each replica, by ID. It is read for every frame, so it has no lock.
///
/// A removed replica keeps its role, so that the frames that it has already sent are still delivered. Whether
/// it may have a link is the mesh's decision.
struct Roles([AtomicU8; 256]);

impl Roles {
    const UNKNOWN: u8 = 0;
    const VOTER: u8 = 1;
    const STANDBY: u8 = 2;

    fn new(settings: &MeshSettings) -> Self {
        let roles = Self([const { AtomicU8::new(Self::UNKNOWN) }; 256]);
        roles.update(settings);
        roles
    }

    fn update(&self, settings: &MeshSettings) {
        for (&ReplicaId(replica), role) in &settings.members {
            let code = match role {
                Role::Voter => Self::VOTER,
                Role::Standby => Self::STANDBY,
            };
            self.0[usize::from(replica)].store(code, Ordering::Relaxed);
        }
    }

    fn get(&self, replica: ReplicaId) -> Option<Role> {
        match self.0[usize::from(replica.0)].load(Ordering::Relaxed) {
            Self::VOTER => Some(Role::Voter),
            Self::STANDBY => Some(Role::Standby),
            _ => None,
        }
    }
}

/// The stall limit of the health checks equals the time limit of a graceful close.
fn idle_poll_nanos(settings: &MeshSettings) -> u64 {
    liveness::as_nanos(settings.leave_max() / 4)
}

/// Locks `mutex` even if it is poisoned. No update under these locks can be left half done.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
