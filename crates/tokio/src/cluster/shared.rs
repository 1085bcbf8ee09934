//! The state that a cluster's handles and its task share.
//!
//! Each peer has its own lock, so a slow or busy peer holds up no other. No lock is held while another is taken,
//! except that `members` is taken before a peer's.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use replink_requests::Question;
use replink_transport::config::{Config, NodeConfig, UnusableConfig};
use replink_transport::frame::{HEADER_SIZE, ReplicaId};
use replink_transport::node::ReloadError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::inbox::{Batch, Delivery, Inbox};
use super::node::{AnyNode, Write};
use super::options::Limits;
use super::peer::Peer;
use super::session::Refusal;
use super::wire::Kind;
use super::{CodecError, ErrorKind, PeerError, ReconfigureError};

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The stage of a cluster's life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux has hand-offs"))]
pub(super) enum Phase {
    Running,
    /// New requests are refused. The node shuts down once all peers are idle, or at the deadline.
    Draining(Instant),
    /// The node is closing its links.
    Closing,
    /// The task stops reading once all peers are idle, or at the deadline.
    Pausing(Instant),
    /// The shard is not polled, so incoming frames stay in the sockets for the successor.
    Paused,
    /// The task polls the shard so that it can export its links, but takes no frame.
    HandingOff,
    Stopped,
}

impl Phase {
    /// Returns when frames are written. Once a pause has begun, the next poll may be far off.
    pub(super) fn write(self) -> Write {
        if self == Self::Running { Write::OnNextPoll } else { Write::Now }
    }
}

/// A [`Peer`], and the notification for the futures that wait for it.
struct PeerSlot {
    state: Mutex<PeerState>,
    changed: Notify,
}

struct PeerState {
    peer: Peer,
    flush: FlushState,
    /// Whether a future waits on `PeerSlot::changed`, or the task waits for the peer to become idle.
    has_waiters: bool,
}

/// Decides whether the caller or the task writes a peer's next request or reply. The task resets it on each flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FlushState {
    /// No flush is scheduled, so the caller writes the next request or reply at once.
    Unchanged,
    /// A caller has written one request or reply. The task writes later ones together.
    WrittenByCaller,
    /// The peer is in `Schedule::unflushed`.
    Scheduled,
}

/// The work that handles leave for the task.
struct Schedule {
    phase: Phase,
    unflushed: Vec<ReplicaId>,
    task: Option<Waker>,
}

pub(super) struct Shared {
    pub(super) node: Box<dyn AnyNode>,
    pub(super) replica: ReplicaId,
    pub(super) limits: Limits,
    pub(super) inbox: Mutex<Inbox>,
    /// Indexed by replica ID. A slot is created when it is first needed.
    peers: [OnceLock<Box<PeerSlot>>; 256],
    /// The other replicas in the roster, in ascending order.
    roster: Mutex<Arc<[ReplicaId]>>,
    /// The roster from `Cluster::set_members`, which overrides that of any reloaded configuration.
    members: Mutex<Option<Vec<NodeConfig>>>,
    schedule: Mutex<Schedule>,
    phase_changed: Notify,
}

impl Shared {
    pub(super) fn new(node: Box<dyn AnyNode>, replica: ReplicaId, limits: Limits) -> Self {
        let ids = ids_of(&node.config().nodes);
        let shared = Self {
            node,
            replica,
            limits,
            inbox: Mutex::default(),
            peers: [const { OnceLock::new() }; 256],
            roster: Mutex::default(),
            members: Mutex::default(),
            schedule: Mutex::new(Schedule { phase: Phase::Running, unflushed: Vec::new(), task: None }),
            phase_changed: Notify::new(),
        };
        shared.set_roster(ids);
        shared
    }

    // Peers.

    #[inline]
    fn slot(&self, id: ReplicaId) -> &PeerSlot {
        self.peers[usize::from(id.0)].get_or_init(|| {
            let peer = Peer::new(id, self.limits.receive_window, self.limits.bulk_in_flight);
            let state = Mutex::new(PeerState { peer, flush: FlushState::Unchanged, has_waiters: false });
            Box::new(PeerSlot { state, changed: Notify::new() })
        })
    }

    fn slots(&self) -> impl Iterator<Item = (ReplicaId, &PeerSlot)> {
        (0..=u8::MAX).zip(&self.peers).filter_map(|(id, slot)| Some((ReplicaId(id), &**slot.get()?)))
    }

    pub(super) fn is_up(&self, id: ReplicaId) -> bool {
        lock(&self.slot(id).state).peer.is_up()
    }

    /// Returns whether all peers are idle. If not, the task is woken when the first busy peer changes.
    pub(super) fn watch_idle(&self) -> bool {
        self.slots().all(|(_, slot)| {
            let mut state = lock(&slot.state);
            let is_idle = state.peer.is_idle();
            state.has_waiters |= !is_idle;
            is_idle
        })
    }

    /// Changes a peer, and schedules a flush. The flush also wakes the futures that wait for the peer.
    pub(super) fn update<T>(&self, id: ReplicaId, change: impl FnOnce(&mut Peer) -> T) -> T {
        let mut state = lock(&self.slot(id).state);
        let result = change(&mut state.peer);
        self.schedule_flush(id, state);
        result
    }

    fn update_all(&self, mut change: impl FnMut(&mut Peer)) {
        self.slots().for_each(|(id, _)| self.update(id, &mut change));
    }

    /// Checks that a payload was encoded, and that this replica may send it.
    #[inline]
    pub(super) fn prepare(
        &self,
        to: ReplicaId,
        kind: Kind,
        encoded: Result<Bytes, CodecError>,
    ) -> Result<Bytes, PeerError> {
        if !self.node.permits(self.replica, kind.command()) {
            return Err(PeerError::undelivered(to, ErrorKind::NotPermitted));
        }
        encoded.map_err(|error| PeerError::encode(to, error))
    }

    /// Tries to add an item to one of a peer's queues.
    #[inline]
    pub(super) fn try_enqueue<T>(
        &self,
        id: ReplicaId,
        enqueue: impl FnOnce(&mut Peer) -> Result<T, ErrorKind>,
    ) -> Result<T, ErrorKind> {
        let mut state = lock(&self.slot(id).state);
        let result = enqueue(&mut state.peer);
        match result {
            // The first request or reply does not wait for the task, which may be behind many others in the
            // runtime's queue.
            Ok(_) if state.flush == FlushState::Unchanged && state.peer.is_caller_waiting() => {
                state.peer.flush(Write::Now);
                state.flush = FlushState::WrittenByCaller;
                if state.has_waiters {
                    self.schedule_flush(id, state);
                }
            }
            Ok(_) => self.schedule_flush(id, state),
            Err(ErrorKind::QueueFull) => state.has_waiters = true,
            Err(ErrorKind::PeerDown) => {
                state.has_waiters = true;
                drop(state);
                return Err(self.explain_down(id));
            }
            Err(_) => {}
        }
        result
    }

    /// Repeats [`Shared::try_enqueue`] whenever the peer changes, for as long as it fails with `transient`.
    pub(super) async fn retry_while<T>(
        &self,
        id: ReplicaId,
        transient: ErrorKind,
        mut enqueue: impl FnMut(&mut Peer) -> Result<T, ErrorKind>,
    ) -> Result<T, ErrorKind> {
        loop {
            // A `Notified` receives every `notify_waiters` since its creation, so no wake-up is lost.
            let changed = self.slot(id).changed.notified();
            match self.try_enqueue(id, &mut enqueue) {
                Err(error) if error == transient => changed.await,
                result => return result,
            }
        }
    }

    /// Adds an item to one of a peer's queues, waiting for capacity.
    #[inline]
    pub(super) async fn enqueue<T>(
        &self,
        id: ReplicaId,
        mut enqueue: impl FnMut(&mut Peer) -> Result<T, ErrorKind>,
    ) -> Result<T, ErrorKind> {
        match self.try_enqueue(id, &mut enqueue) {
            // Boxing the rare wait keeps this future small, and callers move it for every message.
            Err(ErrorKind::QueueFull) => Box::pin(self.retry_while(id, ErrorKind::QueueFull, enqueue)).await,
            result => result,
        }
    }

    /// Returns the error for a peer that has no session.
    #[cold]
    fn explain_down(&self, id: ReplicaId) -> ErrorKind {
        if matches!(self.phase(), Phase::Closing | Phase::HandingOff | Phase::Stopped) {
            ErrorKind::Stopped
        } else if self.roster().contains(&id) {
            ErrorKind::PeerDown
        } else {
            ErrorKind::UnknownPeer
        }
    }

    #[inline]
    fn schedule_flush(&self, id: ReplicaId, mut state: MutexGuard<'_, PeerState>) {
        if std::mem::replace(&mut state.flush, FlushState::Scheduled) != FlushState::Scheduled {
            drop(state);
            let mut schedule = lock(&self.schedule);
            schedule.unflushed.push(id);
            wake_task(schedule);
        }
    }

    /// Flushes every peer that has changed, and returns the phase. Registers the task for the next change.
    ///
    /// `buffer` is an empty list whose allocation is reused.
    pub(super) fn poll_flush(&self, context: &Context<'_>, buffer: &mut Vec<ReplicaId>) -> Phase {
        let phase = {
            let mut schedule = lock(&self.schedule);
            std::mem::swap(&mut schedule.unflushed, buffer);
            if !schedule.task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
                schedule.task = Some(context.waker().clone());
            }
            schedule.phase
        };
        buffer.drain(..).for_each(|id| self.flush(id, phase.write(), |_| {}));
        phase
    }

    /// Changes a peer and flushes it at once, and wakes the futures that wait for it.
    pub(super) fn flush(&self, id: ReplicaId, write: Write, change: impl FnOnce(&mut Peer)) {
        let slot = self.slot(id);
        let mut state = lock(&slot.state);
        change(&mut state.peer);
        state.peer.flush(write);
        state.flush = FlushState::Unchanged;
        if std::mem::take(&mut state.has_waiters) {
            drop(state);
            slot.changed.notify_waiters();
        }
    }

    pub(super) fn flush_all(&self, mut change: impl FnMut(&mut Peer)) {
        self.slots().for_each(|(id, _)| self.flush(id, Write::Now, &mut change));
    }

    // The inbox.

    pub(super) fn deliver(&self, delivery: Delivery) {
        let pushed = lock(&self.inbox).push(delivery);
        match pushed {
            Ok(receiver) => receiver.into_iter().for_each(Waker::wake),
            Err(delivery) => self.discard(delivery),
        }
    }

    /// Returns the credit of a batch that has left the inbox.
    pub(super) fn release(&self, batch: &Batch) {
        let mut state = lock(&self.slot(batch.peer).state);
        if state.peer.release(batch) {
            self.schedule_flush(batch.peer, state);
        }
    }

    /// Discards a delivery that the application will never take, and refuses its requests.
    pub(super) fn discard(&self, delivery: Delivery) {
        if let Delivery::Batch(batch) = delivery {
            self.release(&batch);
            let questions = batch.arrivals.into_iter().filter_map(|arrival| arrival.question);
            questions.for_each(|question| self.refuse(*question, Refusal::Unavailable));
        }
    }

    pub(super) fn refuse(&self, question: Question, reason: Refusal) {
        let route = question.route();
        // If the session has ended, so has the request.
        let _ = self.update(route.peer, |peer| {
            peer.session_of(route).map(|session| session.refuse(question, reason))
        });
    }

    // The configuration.

    pub(super) fn roster(&self) -> Arc<[ReplicaId]> {
        Arc::clone(&lock(&self.roster))
    }

    pub(super) fn set_roster(&self, mut ids: Vec<ReplicaId>) {
        ids.retain(|&id| id != self.replica);
        ids.sort_unstable();
        ids.dedup();
        for &id in &ids {
            self.slot(id); // Creates it, so that `update_all` covers the whole roster.
        }
        *lock(&self.roster) = ids.into();
        self.update_all(|_| {}); // A future may be waiting for a peer that was removed.
    }

    /// Returns the largest payload that a new link carries.
    pub(super) fn payload_max(&self) -> usize {
        (self.node.config().link.max_frame_size as usize).saturating_sub(HEADER_SIZE)
    }

    pub(super) fn reload(&self, mut config: Config) -> Result<(), ReconfigureError> {
        let members = lock(&self.members);
        if let Some(members) = &*members {
            config = config.with_nodes(members.clone())?;
        }
        let ids = ids_of(&config.nodes);
        self.node.reload(config)?;
        self.set_roster(ids);
        Ok(())
    }

    pub(super) fn set_members(&self, nodes: Vec<NodeConfig>) -> Result<(), ReconfigureError> {
        let mut members = lock(&self.members);
        self.node.set_nodes(nodes.clone()).map_err(|error| match error {
            ReloadError::Config(UnusableConfig::Invalid(errors)) => ReconfigureError::Roster(errors),
            error => ReconfigureError::Reload(error),
        })?;
        self.set_roster(ids_of(&nodes));
        *members = Some(nodes);
        Ok(())
    }

    // The phase.

    pub(super) fn phase(&self) -> Phase {
        lock(&self.schedule).phase
    }

    /// Enters the phase that `next` returns for the current one, if any. Returns whether it did.
    pub(super) fn advance(&self, next: impl FnOnce(Phase) -> Option<Phase>) -> bool {
        let mut schedule = lock(&self.schedule);
        let Some(phase) = next(schedule.phase) else { return false };
        schedule.phase = phase;
        wake_task(schedule);
        self.phase_changed.notify_waiters();
        true
    }

    pub(super) async fn wait_for_phase(&self, is_reached: impl Fn(Phase) -> bool) -> Phase {
        loop {
            let changed = pin!(self.phase_changed.notified());
            match self.phase() {
                phase if is_reached(phase) => return phase,
                _ => changed.await,
            }
        }
    }

    /// Tells every peer whether this process is about to hand off its links.
    #[cfg(target_os = "linux")]
    pub(super) fn set_handing_off(&self, is_handing_off: bool) {
        self.update_all(|peer| peer.set_handing_off(is_handing_off));
    }

    /// Starts a graceful shutdown, or brings the deadline of one forward.
    pub(super) fn begin_shutdown(&self, grace: Duration) {
        let deadline = deadline_after(grace);
        self.advance(|phase| match phase {
            Phase::Running | Phase::Pausing(_) | Phase::Paused => Some(Phase::Draining(deadline)),
            Phase::Draining(earlier) => Some(Phase::Draining(earlier.min(deadline))),
            Phase::Closing | Phase::HandingOff | Phase::Stopped => None,
        });
    }
}

/// Returns the time after `duration`. A duration that would overflow counts as a year.
pub(super) fn deadline_after(duration: Duration) -> Instant {
    Instant::now() + duration.min(Duration::from_secs(365 * 24 * 60 * 60))
}

fn ids_of(nodes: &[NodeConfig]) -> Vec<ReplicaId> {
    nodes.iter().map(|node| node.id).collect()
}

fn wake_task(mut schedule: MutexGuard<'_, Schedule>) {
    let task = schedule.task.take();
    drop(schedule);
    task.into_iter().for_each(Waker::wake);
}

/// Shuts the cluster down when the application has dropped every `Cluster` and its `Incoming`.
pub(super) struct ShutdownOnDrop(pub(super) Arc<Shared>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        self.0.begin_shutdown(self.0.limits.request_timeout);
    }
}
