//! Loads and applies the configuration file for each reload.

use std::path::PathBuf;

use replink_ops::ReloadFailure;
use replink_transport::node::Handle;

use crate::configuration;

const NOT_RELOADED: &str = "not reloaded, the previous configuration stays active";

/// The file to reload.
pub(super) struct ConfigurationFile {
    pub(super) path: PathBuf,
    /// Whether the replica ID came from this file rather than from `--replica-id`.
    pub(super) sets_replica_id: bool,
}

impl ConfigurationFile {
    pub(super) fn reload(&self, handle: &Handle) -> Result<(), ReloadFailure> {
        let config =
            configuration::load(&self.path).map_err(|errors| format!("{NOT_RELOADED}:\n{errors}"))?;
        // Refuse the file: the next restart would come up as a different replica.
        if self.sets_replica_id && config.replica_id != Some(handle.replica()) {
            let problem = "cluster.replica_id can't change while running; is this another replica's file?";
            return Err(format!("{NOT_RELOADED}: {problem}").into());
        }
        Ok(handle.reload(config)?)
    }
}
