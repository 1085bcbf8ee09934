//! What the shards and handles of one node share: whether the node may still be used, and its monitor.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

#[cfg(feature = "ops")]
use replink_ops::Monitor;
use replink_transport::driver::Waker;
use replink_transport::node::Shard;

use crate::status::{Failure, ReplinkStatus};

/// The number of forks that have led to this process since the first node started.
static FORKS: AtomicU32 = AtomicU32::new(0);

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// The process that has started a node. A forked child shares the node's sockets, but not its state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    /// The value of [`FORKS`] in that process.
    forks: u32,
}

impl Process {
    fn current() -> Self {
        static REGISTER: Once = Once::new();
        REGISTER.call_once(|| {
            // SAFETY: the handler only changes an atomic, which is safe in a forked child.
            unsafe { libc::pthread_atfork(None, None, Some(count_fork)) };
        });
        Self { forks: FORKS.load(Ordering::Relaxed) }
    }

    /// Returns false in a forked child.
    pub(crate) fn is_current(self) -> bool {
        self.forks == FORKS.load(Ordering::Relaxed)
    }

    /// Fails in a forked child.
    pub(crate) fn check(self) -> Result<(), Failure> {
        if !self.is_current() {
            return Err(Failure::new(ReplinkStatus::Dead, "this node belongs to the parent process"));
        }
        Ok(())
    }
}

/// Records whether any shard of a node has panicked, and which process the node belongs to.
pub(crate) struct Health {
    process: Process,
    is_dead: AtomicBool,
    /// The wakers of all shards.
    wakers: Vec<Waker>,
    /// It exists from the start, so that it also knows the links that have ended before `replink_ops_start`.
    #[cfg(feature = "ops")]
    monitor: Monitor,
}

impl Health {
    /// Takes all shards of the node, of which there is at least one.
    pub(crate) fn new(shards: &[Shard]) -> Self {
        Self {
            process: Process::current(),
            is_dead: AtomicBool::new(false),
            wakers: shards.iter().map(Shard::waker).collect(),
            #[cfg(feature = "ops")]
            monitor: Monitor::new(shards[0].handle()),
        }
    }

    pub(crate) fn process(&self) -> Process {
        self.process
    }

    #[cfg(feature = "ops")]
    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Marks the node as dead and wakes every shard, so that blocked polls return.
    pub(crate) fn mark_dead(&self) {
        self.is_dead.store(true, Ordering::Release);
        for wake in &self.wakers {
            wake();
        }
    }

    /// Fails after a panic in any shard, and in a forked child.
    #[inline]
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.is_dead.load(Ordering::Acquire) {
            return Err(Failure::new(ReplinkStatus::Dead, "a shard of this node has failed"));
        }
        self.process.check()
    }
}
