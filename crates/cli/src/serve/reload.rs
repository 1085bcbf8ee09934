//! Reloads the configuration file on SIGHUP.

use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::{io, thread};

use replink_transport::node::Handle;

use super::printer::Printer;
use super::supervisor::Supervisor;
use crate::configuration;
use crate::metrics::{ActiveConfig, SharedConfig};

const NOT_RELOADED: &str = "not reloaded, the previous configuration stays active";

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
    let config = configuration::load(&file.path).map_err(|errors| format!("{NOT_RELOADED}:\n{errors}"))?;
    // Refuse the file: the next restart would come up as a different replica.
    if file.sets_replica_id && config.replica_id != Some(handle.replica()) {
        return Err(format!(
            "{NOT_RELOADED}: cluster.replica_id can't change while running; is this another replica's file?"
        ));
    }
    let active = ActiveConfig::new(&config, handle.replica());
    handle.reload(config).map_err(|error| error.to_string())?;
    Ok(active)
}
