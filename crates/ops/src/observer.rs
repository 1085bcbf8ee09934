//! [`Observer`], which takes from a node's events what its statistics lack.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use replink_transport::internals::failures::{Failures, add_attempts};
use replink_transport::node::{Event, Handle, PeerStats};

/// Records the few facts that only a node's events provide: why links have ended, and when the configuration
/// last changed. Clones share their state.
///
/// Every [`Monitor`](crate::Monitor) has one. Create your own only if the event hook must exist before the
/// node does, and pass it to [`Monitor::with_observer`](crate::Monitor::with_observer).
#[derive(Clone, Default, Debug)]
pub struct Observer(Arc<Mutex<State>>);

#[derive(Default, Debug)]
struct State {
    failures: Failures,
    reloaded_at: Option<SystemTime>,
}

impl Observer {
    /// Records an event of any shard. Only the ends of links and reloads take a lock; a frame costs one
    /// comparison.
    #[inline]
    pub fn observe(&self, event: &Event<'_>) {
        match event {
            Event::Down(_) => self.lock().failures.record(event, Instant::now()),
            Event::Reloaded(_) => self.lock().reloaded_at = Some(SystemTime::now()),
            _ => {}
        }
    }

    /// Returns the failures of the configured `peers` of `node`, and forgets all others.
    pub(crate) fn failures(&self, node: &Handle, peers: &[PeerStats]) -> Failures {
        let failures = &mut self.lock().failures;
        add_attempts(failures, node);
        failures.retain(peers);
        failures.clone()
    }

    pub(crate) fn reloaded_at(&self) -> Option<SystemTime> {
        self.lock().reloaded_at
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
