//! Loads and applies the configuration file for each reload.

use std::path::PathBuf;

use replink_ops::ReloadFailure;
use replink_transport::ReplicaId;
use replink_transport::config::replica_id_of_host;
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
            let other_cause = config.replica_id.and_then(renamed_host).unwrap_or_default();
            return Err(format!("{NOT_RELOADED}: {problem}{other_cause}").into());
        }
        Ok(handle.reload(config)?)
    }
}

/// Returns a sentence that names the host, if `replica_id = "hostname"` gives `replica` on it.
fn renamed_host(replica: ReplicaId) -> Option<String> {
    let name =
        configuration::sources().host_name().filter(|name| replica_id_of_host(name) == Some(replica))?;
    Some(format!(" Or has the host been renamed? The host name {name:?} selects replica {replica}"))
}
