//! The settings of a running node, which a reload replaces in two steps: the caller's thread accepts the new
//! settings, and control applies them.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replink_frame::ReplicaId;

use crate::node::liveness;
use crate::node::settings::{ReloadError, Settings};
use crate::proto::mesh::MeshSettings;
use crate::sync::lock;

/// Keeps an idle shard from spinning if `heartbeat_timeout` is very short.
const IDLE_POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The settings as all threads see them.
pub(in crate::node) struct LiveSettings {
    /// The settings in force.
    current: Mutex<Arc<Settings>>,
    /// The settings of the last reload that was accepted. Control may not have applied them yet.
    accepted: Mutex<Arc<Settings>>,
    /// The replicas that a reload has removed from the roster.
    removed: Mutex<BTreeSet<ReplicaId>>,
    /// See [`LiveSettings::idle_poll_interval`]. In nanoseconds.
    idle_poll_interval: AtomicU64,
}

impl LiveSettings {
    pub(in crate::node) fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        Self {
            idle_poll_interval: idle_poll_nanos(&settings.mesh).into(),
            current: Mutex::new(Arc::clone(&settings)),
            accepted: Mutex::new(settings),
            removed: Mutex::default(),
        }
    }

    /// Returns the settings in force.
    pub(in crate::node) fn current(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.current))
    }

    /// Returns the settings of the last reload that was accepted.
    pub(in crate::node) fn accepted(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.accepted))
    }

    /// Derives new settings from the ones last accepted, unless `change` returns `None`.
    ///
    /// `announce` runs under the lock, so concurrent reloads are announced in the order of their acceptance.
    pub(in crate::node) fn accept(
        &self,
        change: impl FnOnce(&Settings) -> Result<Option<Settings>, ReloadError>,
        announce: impl FnOnce(Arc<Settings>),
    ) -> Result<Arc<Settings>, ReloadError> {
        let mut accepted = lock(&self.accepted);
        if let Some(settings) = change(&accepted)? {
            *accepted = Arc::new(settings);
            announce(Arc::clone(&accepted));
        }
        Ok(Arc::clone(&accepted))
    }

    /// Puts `settings` in force.
    pub(in crate::node) fn apply(&self, settings: &Arc<Settings>) {
        let previous = mem::replace(&mut *lock(&self.current), Arc::clone(settings));
        self.idle_poll_interval.store(idle_poll_nanos(&settings.mesh), Ordering::Relaxed);
        let mut removed = lock(&self.removed);
        removed.extend(previous.mesh.members.keys());
        removed.retain(|replica| !settings.mesh.members.contains_key(replica));
    }

    /// Returns a quarter of the time after which a shard that is not polled counts as stalled.
    #[inline]
    pub(in crate::node) fn idle_poll_interval(&self) -> Duration {
        Duration::from_nanos(self.idle_poll_interval.load(Ordering::Relaxed))
    }

    /// Returns whether a reload has removed `replica` from the roster.
    pub(in crate::node) fn was_removed(&self, replica: ReplicaId) -> bool {
        lock(&self.removed).contains(&replica)
    }
}

/// The stall limit of the health checks equals the time limit of a graceful close.
fn idle_poll_nanos(settings: &MeshSettings) -> u64 {
    liveness::as_nanos((settings.leave_max() / 4).max(IDLE_POLL_INTERVAL_MIN))
}
