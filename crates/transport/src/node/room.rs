//! [`RoomClaims`]: who gets the room that frees up in a link's send queue.
//!
//! Three kinds of sender compete for it:
//!
//! | The sender | Needs | Its rival |
//! |---|---|---|
//! | waits in the lane's line | A wake-up while its frame fits | Senders that never wait, and so keep the queue from emptying |
//! | passes that line, in `queue_async` | A queue that is half free | None, because it joins the line otherwise |
//! | waits for `Drained` | An empty queue | A waiting send that refills the queue too early |
//!
//! So the first send of the line is woken when half of the queue is free, unless a `Drained` is owed. It becomes *overdue* once the link has
//! written [`TURNOVERS_MAX`] times the bytes that were queued when it was first refused. Each write then wakes it.
//!
//! A send that is refused although it is overdue, or although half of the queue is free, *reserves* the room. No `queue_async` passes the line
//! until that send has left. `queue` and `send` promise to take any room that there is, so they ignore a reservation.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::wait::WaiterId;
use crate::proto::codec::OutboundStats;
use crate::sync::lock;

/// A queue empties within two turnovers unless the other senders take more than half of the link.
const TURNOVERS_MAX: u64 = 2;

/// The waiting sends that one link has refused. It has several only if it is a peer's single lane, and so serves the lines of all default lanes.
#[derive(Default)]
pub(super) struct RoomClaims {
    /// Whether any claim has reserved the room. A new send reads this without the lock.
    is_reserved: AtomicBool,
    claims: Mutex<BTreeMap<WaiterId, Claim>>,
}

struct Claim {
    /// The count of written bytes from which the send is overdue.
    overdue_at: u64,
    has_reserved: bool,
}

impl RoomClaims {
    #[inline]
    pub(super) fn is_reserved(&self) -> bool {
        self.is_reserved.load(Ordering::Acquire)
    }

    /// Returns the count of written bytes from which some send is overdue, or `None` if no refused send waits.
    pub(super) fn overdue_at(&self) -> Option<u64> {
        lock(&self.claims).values().map(|claim| claim.overdue_at).min()
    }

    /// Records that `queue` had no room for `send`.
    pub(super) fn handle_refusal(&self, send: WaiterId, queue: OutboundStats, is_half_free: bool) {
        let overdue_at = queue.written_bytes + TURNOVERS_MAX * queue.queued_bytes;
        let mut claims = lock(&self.claims);
        let claim = claims.entry(send).or_insert(Claim { overdue_at, has_reserved: false });
        if is_half_free || queue.written_bytes >= claim.overdue_at {
            claim.has_reserved = true;
            self.is_reserved.store(true, Ordering::Release);
        }
    }

    /// Records that `send` no longer waits on this link.
    pub(super) fn release(&self, send: WaiterId) {
        let mut claims = lock(&self.claims);
        claims.remove(&send);
        self.is_reserved.store(claims.values().any(|claim| claim.has_reserved), Ordering::Release);
    }
}
