//! The roster from `--node`: its mistakes, and whether a configuration has taken it.

use std::path::Path;

use replink_transport::config::{Config, ConfigErrors, NodeConfig};
use replink_transport::frame::ReplicaId;

use crate::arguments::OwnFile;
use crate::configuration;
use crate::output::Text;

/// Validates the values of `--node`. The loader would find the same mistakes, but report them as errors in
/// the file.
pub(crate) fn check(nodes: &[NodeConfig]) -> Result<(), String> {
    for (index, NodeConfig { id, address, .. }) in nodes.iter().enumerate() {
        if !address.is_dialable() {
            return Err(format!(
                "--node {id}={address} has a wildcard address or port 0; use the address that peers dial"
            ));
        }
        for earlier in &nodes[..index] {
            if earlier.id == *id {
                return Err(format!("--node lists replica {id} twice; each replica needs a unique ID"));
            }
            if earlier.address.canonical() == address.canonical() {
                return Err(format!(
                    "--node gives replicas {} and {id} the address {address}; each replica needs a unique address",
                    earlier.id
                ));
            }
        }
    }
    Ok(())
}

/// Fails if `config` has its roster from `--node`, and that lacks `replica`.
pub(crate) fn check_lists(own: &OwnFile, config: &Config, replica: ReplicaId) -> Result<(), String> {
    if !is_used(own, config) || config.node(replica).is_some() {
        return Ok(());
    }
    Err(format!(
        "--node does not list replica {replica}; add {replica}=ADDR to it, or use another replica ID"
    ))
}

/// Formats the `errors` of a file for a command that needs a roster. If the file has none, the loader asks
/// for one in the file, so this adds the other remedy.
pub(crate) fn describe_errors(errors: &ConfigErrors) -> Text {
    let text = configuration::describe(errors);
    if !errors.iter().any(|error| error.key == "cluster.nodes" && error.problem == "is missing") {
        return text;
    }
    text.then(&Text::line(
        "if the server supplies its own roster, pass that with --node ID=ADDR instead, because a list in the \
         file would replace it",
    ))
}

/// Names the place in which the operator has listed the roster of `config`.
pub(crate) fn roster_name(own: &OwnFile, config: &Config) -> &'static str {
    if is_used(own, config) { "--node" } else { "cluster.nodes" }
}

/// Returns a warning if `--node` was given, but `config` has the roster of its file.
pub(crate) fn warning(own: &OwnFile, config: &Config) -> Option<String> {
    let file = config.path.as_deref()?;
    (!own.nodes.is_empty() && !is_used(own, config)).then(|| ignored(file))
}

/// Returns the warning that the roster in `file` has been used in place of `--node`.
pub(crate) fn ignored(file: &Path) -> String {
    format!(
        "--node is ignored, because replink can read cluster.nodes in {} and uses that roster; omit --node, or change the file",
        file.display()
    )
}

fn is_used(own: &OwnFile, config: &Config) -> bool {
    !own.nodes.is_empty() && !config.origins.contains_key("cluster.nodes")
}
