//! The configuration that a replica runs with, and how often it was read again.

use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, thread};

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::mesh::Role;
use replink_transport::node::Handle;

use super::{Printer, Supervisor};
use crate::{check, configuration};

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

    fn reloaded(&self, mut next: ActiveConfig) {
        let mut active = self.lock();
        next.reloads = (active.reloads.0 + 1, active.reloads.1);
        *active = next;
    }

    fn not_reloaded(&self) {
        self.lock().reloads.1 += 1;
    }

    fn lock(&self) -> MutexGuard<'_, ActiveConfig> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The file to reload.
pub(super) struct ConfigurationFile {
    pub(super) path: PathBuf,
    /// Whether the replica ID came from this file rather than from `--replica-id`.
    pub(super) sets_replica_id: bool,
}

/// Reloads the configuration on its own thread, so that a hanging file system or resolver cannot block signal
/// handling.
pub(super) struct Reloader(SyncSender<()>);

impl Reloader {
    pub(super) fn start(
        file: ConfigurationFile,
        handle: Handle,
        printer: Printer,
        shared_config: SharedConfig,
        supervisor: Supervisor,
    ) -> io::Result<Self> {
        let (sender, requests) = sync_channel(1);
        thread::Builder::new().name("reload".to_owned()).spawn(move || {
            for () in requests {
                supervisor.reloading();
                match reload(&file, &handle) {
                    Ok(active) => {
                        shared_config.reloaded(active);
                        supervisor.ready();
                    }
                    Err(problem) => {
                        shared_config.not_reloaded();
                        printer.warn("not_reloaded", &problem);
                        supervisor.not_reloaded(&problem);
                    }
                }
            }
        })?;
        Ok(Self(sender))
    }

    /// Requests a reload. Does nothing if one is already queued, because that one will read the same file.
    pub(super) fn request(&self) {
        let _ = self.0.try_send(());
    }
}

fn reload(file: &ConfigurationFile, handle: &Handle) -> Result<ActiveConfig, String> {
    let config = configuration::load(&file.path)
        .map_err(|errors| format!("not reloaded, the previous configuration stays active:\n{errors}"))?;
    // Refuse the file: the next restart would come up as a different replica.
    if file.sets_replica_id && config.replica_id != Some(handle.replica()) {
        return Err("not reloaded, the previous configuration stays active: cluster.replica_id can't change while running; is \
                    this another replica's file?"
            .to_owned());
    }
    let active = ActiveConfig::new(&config, handle.replica());
    handle.reload(config).map_err(|error| error.to_string())?;
    Ok(active)
}
