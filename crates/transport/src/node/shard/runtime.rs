//! What our runtimes, message layers and simulations need beyond the public methods of a [`Shard`].

use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use replink_frame::Command;

use super::Shard;
use crate::node::kit::host::{Host, ShardHost};
use crate::node::kit::layer::{NodeHost, NodeShard};
use crate::node::mailbox::WokenBy;
use crate::os::driver::Driver;

/// Like [`Shard::timeout`], but returns a time on the driver's clock, or `None` if there is work now. It does
/// not read that clock.
#[inline]
pub fn prepare_wait<D: Driver>(shard: &Shard<D>) -> Option<Instant> {
    shard.prepare_wait()
}

/// Returns the time until `deadline` on the driver's clock.
#[inline]
pub fn time_until<D: Driver>(shard: &Shard<D>, deadline: Instant) -> Duration {
    shard.time_until(deadline)
}

/// Tells `shard` that its server has asked for the next poll. Whatever the runtime does until that poll earns
/// it no further time for frames.
#[inline]
pub fn end_absence<D: Driver>(shard: &mut Shard<D>) {
    shard.time_budget.end_absence(|| shard.driver.now());
}

/// Tells `shard` that the time before [`end_absence`] earns it no time for frames either, because its server
/// has spent that time on another shard.
pub fn forget_absence<D: Driver>(shard: &mut Shard<D>) {
    shard.time_budget.forget_absence();
}

/// Returns whether the last poll of `shard` has ended at its limit in bytes, in either direction.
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

/// Like [`attach_layer`](crate::internals::attach_layer), for a layer on `shard` whose loop the application
/// runs. A hand-off waits for that layer to finish each [`HandOffStep`](crate::internals::HandOffStep).
pub fn attach_shard_layer<D: Driver>(
    shard: &Shard<D>,
    command: Command,
    removal_grace: Duration,
) -> (Box<dyn Host>, Box<dyn ShardHost>) {
    let host = NodeHost::attach(shard.handle(), shard.index, command, removal_grace);
    let shard_host = NodeShard::attach(Arc::clone(&shard.shared), shard.index);
    (Box::new(host), Box::new(shard_host))
}

/// Only writes the queues of the links, for a message layer that has paused before a hand-off.
///
/// # Errors
///
/// The same as [`Shard::poll`].
pub fn poll_writes<D: Driver>(shard: &mut Shard<D>) -> io::Result<()> {
    shard.poll_writes()
}

/// Returns a number from the driver's generator, which a simulation seeds.
pub fn driver_random<D: Driver>(shard: &mut Shard<D>) -> u64 {
    shard.driver.random()
}

/// Panics if the state of `shard` is inconsistent. The simulation calls this after every step.
pub fn check_shard<D: Driver>(shard: &Shard<D>) {
    shard.check_invariants();
}
