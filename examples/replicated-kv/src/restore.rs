//! The `restore` command: makes the data directories of a new cluster from a backup of one replica.
//!
//! The new cluster has the backup's keys and values, the members in a configuration file, and a new history. No process
//! that is left over from the old cluster can therefore join it or overwrite it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use openraft::BasicNode;
use replink_tokio::HistoryId;
use tempfile::TempDir;
use tokio::runtime::Builder;

use crate::cluster_file;
use crate::serve::print_line;
use crate::storage::Restored;

/// The command line of `restore`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct RestoreArguments {
    /// Path of the new cluster's file. Its roster becomes the membership.
    #[arg(long)]
    pub config: PathBuf,
    /// The data directory of a stopped replica, or a copy of one. It is only read.
    #[arg(long, value_name = "DIR")]
    pub from: PathBuf,
    /// The directory to create. It gets a data directory named replica-ID for each member.
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
}

/// Writes a data directory for each replica in the file, and prints their paths.
///
/// # Errors
///
/// Fails if the file lists no replicas, the backup is in use or unreadable, or the target exists or cannot be written.
pub fn restore(arguments: &RestoreArguments) -> Result<(), Box<dyn Error + Send + Sync>> {
    let RestoreArguments { config, from, to } = arguments;
    let file = cluster_file::read(config)?;
    if file.nodes.is_empty() {
        return Err(
            format!("{} has no cluster.nodes; list the new cluster's replicas", config.display()).into()
        );
    }
    if to.try_exists()? {
        return Err(format!("{} exists; give --to a new directory", to.display()).into());
    }
    let members: BTreeMap<u64, BasicNode> =
        file.nodes.iter().map(|node| (node.id.0.into(), BasicNode::new(&node.address))).collect();
    let history = HistoryId::random()?;
    let name = |id| format!("replica-{id}");

    // Work beside the target and rename, so that a failure leaves no partial result.
    let parent = to.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let temporary = TempDir::with_prefix_in("restore-", parent)
        .map_err(|error| format!("cannot write in {}: {error}", parent.display()))?;
    let output = temporary.path().join("output");
    Builder::new_current_thread().build()?.block_on(async {
        let restored = Restored::new(from, &temporary.path().join("work"), members, history).await?;
        for node in &file.nodes {
            restored.write(&output.join(name(node.id)), &file.name, node.id).await?;
        }
        File::open(&output)?.sync_all()
    })?;
    fs::rename(&output, to)?;
    File::open(parent)?.sync_all()?;

    print_line(&format!("restored {} as the history {history}", from.display()))?;
    for node in &file.nodes {
        print_line(&format!(
            "replica {} at {}: {}",
            node.id,
            node.address,
            to.join(name(node.id)).display()
        ))?;
    }
    Ok(())
}
