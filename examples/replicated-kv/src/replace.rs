//! The `replace` command: empties the data directory of a stopped replica, or fills it with a result of `restore`.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use replink_transport::incarnation;
use tokio::runtime::Builder;

use crate::serve::print_line;
use crate::staging::Staging;
use crate::storage::{self, NewData, Replacement};

/// The command line of `replace`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct ReplaceArguments {
    /// The data directory of a stopped replica. It is created if it is missing.
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// This replica's directory in the result of restore. Its data is moved. Without this flag, the replica gets no data.
    #[arg(long, value_name = "DIR")]
    pub with: Option<PathBuf>,
    /// An existing directory. The old files are kept in a new directory inside it.
    #[arg(long, value_name = "DIR")]
    pub keep_in: PathBuf,
}

/// Replaces the store's files in a data directory. Repeating the call completes an interrupted one.
///
/// # Errors
///
/// Fails if the replica is running, if the new data is damaged or no result of `restore`, or if a file cannot be copied.
pub fn replace(arguments: &ReplaceArguments) -> Result<(), Box<dyn Error + Send + Sync>> {
    let ReplaceArguments { dir, with, keep_in } = arguments;
    if let Some(Ok(source)) = with.as_ref().map(fs::canonicalize)
        && fs::canonicalize(dir).is_ok_and(|dir| dir == source)
    {
        return Err(
            format!("--dir and --with are both {}; give --dir the data directory", source.display()).into()
        );
    }
    let replica = storage::owner_id(dir).map(|id| format!("{id}-")).unwrap_or_default();
    let kept = keep_in.join(format!("replaced-{replica}{:016x}", incarnation()?));
    let staging = Staging::new(&kept)?;
    staging.refuse_inside_data()?;
    let new = match with {
        Some(source) => {
            let runtime = Builder::new_current_thread().build()?;
            Some(runtime.block_on(NewData::check(source, &staging.scratch()?))?)
        }
        None => None,
    };
    storage::create_behind_link(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    // The replica may have run since. Replacing its files again would make it forget its votes and entries.
    if let Some(new) = new.as_ref().filter(|new| new.is_in(dir)) {
        new.use_up()?;
        return Ok(print_line(&format!(
            "{} already has the data of {}",
            dir.display(),
            new.record.escape_debug()
        ))?);
    }
    new.as_ref().map(NewData::refuse_used).transpose()?;

    let replacement = Replacement::lock(dir)?;
    if replacement.copy_old_files(&staging.output())? {
        staging.publish()?;
        print_line(&format!("the old files of {} are kept in {}", dir.display(), kept.display()))?;
    }
    replacement.finish(new.as_ref())?;
    match new {
        Some(new) => {
            new.use_up()?;
            print_line(&format!("{} now has the data of {}", dir.display(), new.record))?;
        }
        None => print_line(&format!("{} now has no data", dir.display()))?,
    }
    Ok(())
}
