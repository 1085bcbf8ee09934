//! [`Room`]: decides which sender gets the room that frees up in a link's send queue, and when to wake it.
//!
//! A *waiting send* is a call of `queue_async` or `queue_when_ready` that could not queue its frame at once.
//! The *line* is the list of a lane's waiting sends, and only the first of them waits here. The *owner* is
//! the shard that writes the link. A *lane* is one of the parallel links to a peer, and outlasts a *renewal*,
//! in which a new link replaces the old one. A queue is *half free* only if that holds for both of its
//! limits, frames and bytes.
//!
//! Suppose that a queue of 1,024 frames is full, with 4 MiB, and refuses a waiting send:
//!
//! 1. The send is woken once fewer than 512 frames are left. It need not wait for an empty queue, which the
//!    callers of `queue` may never allow.
//! 2. But if `queue` has also refused a frame, its caller is *owed* `Event::Drained`, which needs an empty
//!    queue. The send then sleeps until the queue is empty, because its task would fill the queue again.
//! 3. Other senders may prevent both. So the send is *overdue* once the link has written 8 MiB, twice what
//!    was queued. From then on, each write wakes it.
//!
//! A new `queue_async` passes the line while half of the queue is free, which could starve a large frame. So
//! a send *reserves* the room if it is refused although it is overdue, or although half of the queue is free.
//! No `queue_async` passes the line until that send has left. `queue` and `send` promise to take any room
//! that there is, so they ignore a reservation.
//!
//! No wake-up is lost, because a waiter registers before it looks at the queue, and a writer changes the
//! queue before it looks for waiters. A model in `loom_tests.rs` checks that.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use super::wait::{WaiterId, Waiters};
use crate::os::driver::Socket;
use crate::proto::codec::{OutboundStats, SendCause, SharedOutbound};
use crate::sync::{AtomicBool, Mutex, MutexGuard};

/// A send is overdue once the link has written this many times the bytes that were queued. That is enough to
/// empty the queue, unless other senders take more than half of the link. A count of frames would not be,
/// because small frames reach it early.
const TURNOVERS_MAX: u64 = 2;

/// The senders that wait for one link's send queue. Any thread may use it.
///
/// A waker may run arbitrary code, so call the `handle_` methods without holding a lock.
#[derive(Default)]
pub(super) struct Room {
    /// The waiting sends, and the futures of `when_drained`.
    waiters: Waiters,
    /// The waiting sends that the queue has refused. That is usually just the first of one line. But a peer
    /// with version 1 or without a key has only one link, which then serves the lines of several lanes.
    claims: Mutex<BTreeMap<WaiterId, Claim>>,
    /// Whether any claim has reserved the room. A new send reads this without the lock.
    is_reserved: AtomicBool,
    owes_drained: AtomicBool,
    /// Whether the server has taken the link's `Event::Renewed`. Any `Drained` must then come from the
    /// link's replacement.
    is_renewed: AtomicBool,
}

struct Claim {
    /// The count of written bytes from which the send is overdue.
    overdue_at: u64,
    has_reserved: bool,
}

/// The state of one call of `when_drained`.
#[derive(Default)]
pub(super) struct DrainWait {
    id: Option<WaiterId>,
    /// The count of written frames that includes all which were queued at the first poll.
    written_target: Option<u64>,
    /// Whether it has let an older waiter run first.
    has_yielded: bool,
}

impl DrainWait {
    /// Returns whether the queue is empty, or has written the frames that it had at the first poll and is
    /// half free.
    ///
    /// A task on another thread than the owner's may run only after a faster one has begun to refill the
    /// queue. It must still get its turn.
    fn is_drained(&mut self, queue: &SharedOutbound<impl Socket>) -> bool {
        let stats = queue.stats();
        let target = *self.written_target.get_or_insert(stats.written_frames + stats.queued_frames as u64);
        stats.queued_frames == 0 || (stats.written_frames >= target && queue.is_half_free())
    }
}

impl Room {
    // Waiting sends.

    /// Returns whether a new `queue_async` may queue its frame without joining the line.
    ///
    /// The line moves by one frame for each wake-up. If every call had to join it, the line might never
    /// empty.
    #[inline]
    pub(super) fn may_pass(
        &self,
        queue: &SharedOutbound<impl Socket>,
        is_line_empty: impl FnOnce() -> bool,
    ) -> bool {
        !self.is_reserved.load(Ordering::Acquire) && (is_line_empty() || queue.is_half_free())
    }

    /// Lets a waiting send `append` its frame to `queue`. If that is full, `task` is woken when it should try
    /// again.
    ///
    /// The first attempt assigns the id in `send`. The caller must pass it to [`Room::end_send`], whatever
    /// the result is.
    pub(super) fn attempt_send<T>(
        &self,
        queue: &SharedOutbound<impl Socket>,
        send: &mut Option<WaiterId>,
        task: &Waker,
        append: impl FnOnce() -> Result<T, SendCause>,
    ) -> Result<T, SendCause> {
        // In the other order, the last write could fall between these two steps, and find no waiter.
        self.waiters.register(send, task);
        let result = append();
        if result.as_ref().is_err_and(SendCause::is_backpressure) {
            let send = send.expect("a registration assigns the id");
            self.claim(send, queue.stats(), queue.is_half_free());
        }
        result
    }

    fn claim(&self, send: WaiterId, queue: OutboundStats, is_half_free: bool) {
        let overdue_at = queue.written_bytes + TURNOVERS_MAX * queue.queued_bytes;
        let mut claims = self.claims();
        let claim = claims.entry(send).or_insert(Claim { overdue_at, has_reserved: false });
        if is_half_free || queue.written_bytes >= claim.overdue_at {
            claim.has_reserved = true;
            self.is_reserved.store(true, Ordering::Release);
        }
    }

    /// Records that `send` no longer waits on this link.
    pub(super) fn end_send(&self, send: WaiterId) {
        let mut claims = self.claims();
        claims.remove(&send);
        self.is_reserved.store(claims.values().any(|claim| claim.has_reserved), Ordering::Release);
        drop(claims); // The destructor of a waker may run arbitrary code.
        self.waiters.deregister(Some(send));
    }

    fn claims(&self) -> MutexGuard<'_, BTreeMap<WaiterId, Claim>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // Senders that wait for an empty queue.

    /// Polls a call of `when_drained`. While frames are left, it calls `request_drained`, which must ask the
    /// owner to empty the queue.
    pub(super) fn poll_drained(
        &self,
        queue: &SharedOutbound<impl Socket>,
        wait: &mut DrainWait,
        task: &Waker,
        request_drained: impl FnOnce(),
    ) -> Poll<Result<(), SendCause>> {
        self.waiters.register(&mut wait.id, task);
        if let Some(cause) = queue.ended() {
            return Poll::Ready(Err(cause));
        }
        if !wait.is_drained(queue) {
            wait.has_yielded = false;
            request_drained();
            return Poll::Pending;
        }
        // Some runtimes first run the task that was woken last. One yield is the limit, because the older
        // future may never be polled again.
        if !wait.has_yielded && self.waiters.is_older_waiter_due(wait.id) {
            wait.has_yielded = true;
            task.wake_by_ref();
            return Poll::Pending;
        }
        self.end_drain_wait(wait);
        Poll::Ready(Ok(()))
    }

    pub(super) fn end_drain_wait(&self, wait: &mut DrainWait) {
        self.waiters.deregister(wait.id.take());
    }

    /// Records that a sender expects `Drained`. Returns whether the caller must pass that request on to the
    /// link's replacement.
    #[must_use]
    pub(super) fn request_drained(&self) -> bool {
        // This races with `handle_renewed`. Each sets its flag and then reads the other's, so at least one
        // sees both.
        self.owes_drained.store(true, Ordering::SeqCst);
        self.is_renewed.load(Ordering::SeqCst) && self.owes_drained.swap(false, Ordering::SeqCst)
    }

    #[inline]
    pub(super) fn owes_drained(&self) -> bool {
        self.owes_drained.load(Ordering::Acquire)
    }

    // What happens to the link.

    /// Wakes the waiters if a write has made enough room for a waiting send. It locks `queue` only if a send
    /// waits.
    #[inline]
    pub(super) fn handle_write(&self, queue: &SharedOutbound<impl Socket>) {
        if self.waiters.has_waiters() && self.has_room_to_offer(queue) {
            self.waiters.wake();
        }
    }

    /// The threshold must be that of `claim`. Otherwise a large frame would be refused after its wake-up
    /// without reserving the room.
    #[cold]
    fn has_room_to_offer(&self, queue: &SharedOutbound<impl Socket>) -> bool {
        let overdue_at = self.claims().values().map(|claim| claim.overdue_at).min();
        let Some(overdue_at) = overdue_at else { return false };
        (!self.owes_drained() && queue.is_half_free()) || queue.stats().written_bytes >= overdue_at
    }

    /// Like [`Room::handle_write`], after a sender has written by itself. It also wakes the waiters for an
    /// empty queue, because the owner may not be polled for a long time.
    #[inline]
    pub(super) fn handle_direct_write(&self, queue: &SharedOutbound<impl Socket>) {
        if self.waiters.has_waiters() && queue.is_empty() {
            self.waiters.wake();
        }
        self.handle_write(queue);
    }

    /// Wakes the waiters after the owner has found the queue empty. Returns whether a `Drained` is due.
    ///
    /// A link that `has_left` has written its goodbye and takes no more frames, so it keeps the request for
    /// its replacement.
    #[inline]
    #[must_use]
    pub(super) fn handle_empty(&self, has_left: bool) -> bool {
        // Clear the flag first. A new waiter is then either woken here or sets the flag again.
        let is_drained_due = !has_left && self.owes_drained.swap(false, Ordering::AcqRel);
        self.waiters.wake();
        is_drained_due
    }

    /// Records that the server has taken `Renewed`. Returns whether the caller must request `Drained` from
    /// the link's replacement.
    #[must_use]
    pub(super) fn handle_renewed(&self) -> bool {
        self.is_renewed.store(true, Ordering::SeqCst);
        self.owes_drained.swap(false, Ordering::SeqCst)
    }

    /// Wakes the waiters of a link that takes no more frames, so that they fail or look for the next link.
    pub(super) fn handle_end(&self) {
        self.waiters.wake();
    }

    /// Adds a waiter that has no condition of its own.
    #[cfg(all(test, not(loom)))]
    pub(super) fn add_waiter(&self, task: &Waker) {
        self.waiters.register(&mut None, task);
    }
}
