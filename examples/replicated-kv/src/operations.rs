//! Metrics, health checks, reloads and systemd notification, all from `replink-ops`.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use replink_ops::{MetricsServer, Monitor, ReloadFailure, Reloader, RunningReloader, RunningServer, Systemd};
use replink_transport::config::Address;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::cluster_file;
use crate::roster::Reload;
use crate::settings::{ServeArguments, Settings};
use crate::upgrade::{check_bind, retry_until_released};

/// How long a successor waits for the metrics port. The predecessor closes it before it hands over the links,
/// and Raft does not run during this wait.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// The running services. Dropping this stops reloads and releases the metrics port.
pub(crate) struct Operations {
    _reloader: RunningReloader,
    _metrics: Option<RunningServer>,
}

impl Operations {
    pub(crate) fn start(
        monitor: &Monitor,
        systemd: &Systemd,
        metrics: Option<MetricsServer>,
        reloader: Reloader,
        file: ConfigFile,
    ) -> io::Result<Self> {
        let reloader = if file.settings.watch { reloader.on_file_change() } else { reloader };
        Ok(Self {
            _reloader: reloader.with_systemd(systemd).start(monitor, move |_| file.reload())?,
            _metrics: metrics.map(|server| server.start(monitor)).transpose()?,
        })
    }
}

/// The file that each reload reads.
pub(crate) struct ConfigFile {
    pub(crate) arguments: ServeArguments,
    /// The settings that this process started with.
    pub(crate) settings: Settings,
    /// The channel to [`crate::roster::follow`], which alone changes the node's configuration.
    pub(crate) reloads: mpsc::Sender<Reload>,
}

impl ConfigFile {
    /// Reads and applies the file. This blocks the reloader's thread, and not Raft's.
    fn reload(&self) -> Result<(), ReloadFailure> {
        let config = cluster_file::read(&self.arguments.config)?;
        // Refuse a file with which the next start would fail, or would come up as another replica.
        let settings = Settings::load(&self.arguments, &config, self.settings.start_day)?;
        if settings.replica != self.settings.replica {
            let problem = "cluster.replica_id cannot change while the replica is running; is this another \
                           replica's file, or does the id come from a host name that has changed?";
            return Err(problem.into());
        }
        let (respond, response) = oneshot::channel();
        self.reloads.blocking_send(Reload { config, respond }).map_err(|_| "the replica is stopping")?;
        response.blocking_recv().map_err(|_| "the replica is stopping")??;
        if settings != self.settings {
            tracing::warn!("[store] has changed; restart or upgrade the replica to apply the change");
        }
        Ok(())
    }
}

/// The resolved address of the metrics endpoint.
pub(crate) struct MetricsAddress {
    name: Address,
    candidates: Vec<SocketAddr>,
}

impl MetricsAddress {
    pub(crate) fn resolve(name: &Address) -> Result<Self, String> {
        let candidates = name.to_string().to_socket_addrs().map_err(|error| failure(name, &error))?;
        Ok(Self { name: name.clone(), candidates: candidates.collect() })
    }

    /// Opens the port.
    pub(crate) fn bind(&self) -> Result<MetricsServer, String> {
        MetricsServer::bind(&*self.candidates).map_err(|error| failure(&self.name, &error))
    }

    /// Fails if the port could not be opened even after a predecessor has released it.
    pub(crate) fn check(&self) -> Result<(), String> {
        check_bind(MetricsServer::bind(&*self.candidates)).map_err(|error| failure(&self.name, &error))
    }

    /// Opens the port in a successor. A failure is only logged, because the predecessor has already stopped.
    pub(crate) async fn take_over(&self) -> Option<MetricsServer> {
        let retries = retry_until_released(async || MetricsServer::bind(&*self.candidates));
        if let Ok(Ok(server)) = timeout(PORT_RELEASE_TIMEOUT, retries).await {
            return Some(server);
        }
        self.bind().inspect_err(|error| tracing::warn!("{error}; running without metrics")).ok()
    }
}

fn failure(address: &Address, error: &io::Error) -> String {
    format!("cannot serve metrics on {address}: {error}")
}
