//! What the `AsyncShard` of an async runtime needs beyond the public methods of a [`Shard`].

use std::task::Waker;

use super::Shard;
use crate::node::mailbox::WokenBy;
use crate::os::driver::Driver;

/// Tells `shard` that its server has asked for the next poll. Whatever the runtime does until that poll earns
/// it no further time.
#[inline]
pub fn end_absence<D: Driver>(shard: &mut Shard<D>) {
    shard.time_budget.end_absence(|| shard.driver.now());
}

/// Returns whether the last poll of `shard` has reached `NodeOptions::poll_bytes`, in either direction.
#[inline]
pub fn has_reached_poll_bytes<D: Driver>(shard: &Shard<D>) -> bool {
    shard.io_budget.has_read_its_bytes() || shard.io_budget.has_written_its_bytes()
}

/// Like [`Shard::register_waker`], but only work from this thread wakes `task`. Other threads make the
/// shard's descriptor readable.
///
/// On another thread, the waker of a compio task spins while its runtime has 64 wake-ups pending. Two threads
/// that queue on each other's links could then wait for each other forever.
#[inline]
pub fn register_local_waker<D: Driver>(shard: &Shard<D>, task: &Waker) {
    shard.shared.mailboxes.wake_on_message(shard.index, task, WokenBy::ThisThread);
}
