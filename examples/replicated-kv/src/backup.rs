//! The `backup` command: copies the data of a stopped replica, and checks the copy.

use std::error::Error;
use std::path::PathBuf;

use tokio::runtime::Builder;

use crate::serve::print_line;
use crate::staging::Staging;
use crate::storage::WorkingCopy;

/// The command line of `backup`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct BackupArguments {
    /// The data directory of a stopped replica. It is only read.
    #[arg(long, value_name = "DIR")]
    pub from: PathBuf,
    /// The directory to create.
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
}

/// Writes a backup, reads it back, and prints what it holds.
///
/// # Errors
///
/// Fails if the source is in use, damaged or on probation. Also fails if the target exists, lies inside a
/// data directory or a backup, or cannot be written.
pub fn backup(arguments: &BackupArguments) -> Result<(), Box<dyn Error + Send + Sync>> {
    let BackupArguments { from, to } = arguments;
    let staging = Staging::new(to)?;
    staging.refuse_inside_data()?;
    let runtime = Builder::new_current_thread().build()?;
    let copy = runtime.block_on(WorkingCopy::new(from, &staging.output()))?;
    if copy.is_incomplete() {
        let problem = "is on probation, so it may lack acknowledged writes; back up a replica that was ready";
        return Err(format!("the replica of {} {problem}", from.display()).into());
    }
    let summary = runtime.block_on(copy.into_backup())?;
    staging.publish()?;
    Ok(print_line(&format!("{}: {summary}", to.display()))?)
}
