//! A summary of the configuration that the replica is running with.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::mesh::Role;

use crate::check;

/// The parts of the active configuration that the metrics and health checks need.
#[derive(Clone, Debug)]
pub(crate) struct ActiveConfig {
    /// The absolute path of the file, if the configuration came from one.
    pub(crate) file: Option<PathBuf>,
    /// The hash of the effective settings. See [`check::configuration_hash`].
    pub(crate) hash: String,
    /// How long a shard may go without polling before it counts as stalled.
    pub(crate) heartbeat_timeout: Duration,
    /// Whether this replica is one of the voters.
    pub(crate) is_voter: bool,
    /// The number of successful and of failed reloads.
    pub(crate) reloads: (u64, u64),
    /// When the configuration was loaded, as the time since the Unix epoch.
    pub(crate) since: Duration,
}

impl ActiveConfig {
    pub(crate) fn new(config: &Config, replica: ReplicaId) -> Self {
        let own = config.node(replica);
        Self {
            file: config.path.as_ref().and_then(|file| std::path::absolute(file).ok()),
            hash: check::configuration_hash(config),
            heartbeat_timeout: config.link.heartbeat_timeout,
            is_voter: own.is_some_and(|node| node.role == Role::Voter),
            reloads: (0, 0),
            since: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        }
    }
}

/// An [`ActiveConfig`] that the reload thread updates and other threads read.
#[derive(Clone)]
pub(crate) struct SharedConfig(Arc<Mutex<ActiveConfig>>);

impl SharedConfig {
    pub(crate) fn new(active: ActiveConfig) -> Self {
        Self(Arc::new(Mutex::new(active)))
    }

    pub(crate) fn get(&self) -> ActiveConfig {
        self.lock().clone()
    }

    /// Replaces the configuration and counts a successful reload.
    pub(crate) fn reloaded(&self, mut next: ActiveConfig) {
        let mut active = self.lock();
        next.reloads = (active.reloads.0 + 1, active.reloads.1);
        *active = next;
    }

    /// Counts a failed reload.
    pub(crate) fn not_reloaded(&self) {
        self.lock().reloads.1 += 1;
    }

    fn lock(&self) -> MutexGuard<'_, ActiveConfig> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
