//! The `confirm` command: checks that a restore has taken effect on a running replica.
//!
//! Readiness does not show that. If `replace` was given the wrong directory, the replicas become ready on their old data, or
//! found an empty store.

use std::error::Error;
use std::path::PathBuf;

use crate::serve::print_line;
use crate::storage::{self, used_record};

/// The command line of `confirm`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct ConfirmArguments {
    /// The data directory of a running replica. It is only read.
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// This replica's directory in the result of restore, as it was given to replace.
    #[arg(long, value_name = "DIR")]
    pub with: PathBuf,
}

/// Checks that a replica runs with the history that a restore has begun, and prints that history.
///
/// # Errors
///
/// Fails unless `replace` has moved the restored data into the directory, and a replica has that directory open.
pub fn confirm(arguments: &ConfirmArguments) -> Result<(), Box<dyn Error + Send + Sync>> {
    const REMEDY: &str = "stop all replicas, and begin again at step 1 in RECOVERY.md";
    let ConfirmArguments { dir, with } = arguments;
    let shown = dir.display();
    let Some(record) = used_record(with) else {
        let remedy =
            if storage::holds_data(with) { "run that command on this replica first" } else { REMEDY };
        return Err(format!("replicated-kv replace has not put {} in place; {remedy}", with.display()).into());
    };
    let name = record.escape_debug();
    if !storage::has_restored(dir, &record) {
        return Err(format!(
            "{shown} does not have the data of {name}; check that it is the replica's store.dir; then {REMEDY}"
        )
        .into());
    }
    if storage::is_unused(dir).map_err(|error| format!("cannot read the log in {shown}: {error}"))? {
        return Err(format!(
            "{shown} has the data of {name}, but no replica runs on it; if the replica is stopped, start it; if it runs, \
             its store.dir is another directory, so use that one, {REMEDY}"
        )
        .into());
    }
    // A replica never changes a history that it has stored.
    Ok(print_line(&format!("{shown} is in use, and has the data of {name}"))?)
}
