//! The `confirm` command: checks that a restore has taken effect on a running replica.
//!
//! Readiness does not show that. If `replace` was given the wrong directory, the replicas become ready on
//! their old data, or found an empty store.

use std::error::Error;
use std::path::{Path, PathBuf};

use crate::advice::{self, CATCH_UP};
use crate::serve::print_line;
use crate::storage::{self, record};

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
/// Fails unless the directory has that history, and a replica has it open. The data may have come from
/// `replace`, or the replica may have caught up by itself.
pub fn confirm(arguments: &ConfirmArguments) -> Result<(), Box<dyn Error + Send + Sync>> {
    let ConfirmArguments { dir, with } = arguments;
    let shown = dir.display();
    let record = match record::stored(with) {
        Some(expected) if record::of_data(dir).as_ref() == Some(&expected) => expected,
        expected => return Err(explain_other_data(dir, with, expected.as_deref()).into()),
    };
    let name = record.escape_debug();
    if storage::is_unused(dir).map_err(|error| format!("cannot read the log in {shown}: {error}"))? {
        return Err(format!(
            "{shown} has the data of {name}, but no replica runs on it; if the replica is stopped, start it; if it runs, \
             its store.dir is another directory, so use that one from now on, {CATCH_UP}"
        )
        .into());
    }
    // A replica never changes a history that it has stored.
    Ok(print_line(&format!("{shown} is in use, and has the data of {name}"))?)
}

/// Returns the error for a data directory that lacks the `expected` record of `with`, or for a `with` that
/// has none.
fn explain_other_data(dir: &Path, with: &Path, expected: Option<&str>) -> String {
    if storage::holds_data(with) {
        let problem = format!(
            "replicated-kv replace has not put {} in place; run that command on this replica first",
            with.display()
        );
        let Some(present) = record::of_data(dir) else { return problem };
        return format!(
            "{problem}, which discards the data of {}; but if step 2 of a restore has run twice, and the first run has \
             printed that history, see \"Finish a restore that has failed\" in RECOVERY.md instead",
            present.escape_debug()
        );
    }
    match expected {
        Some(record) => format!(
            "{} does not have the data of {}; check that it is the replica's store.dir; if it is, {CATCH_UP}",
            dir.display(),
            record.escape_debug()
        ),
        None => format!("{} holds no result of restore; {}", with.display(), advice::for_missing_result(dir)),
    }
}
