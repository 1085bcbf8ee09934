//! The `replace` command: empties the data directory of a stopped replica, or fills it with a result of `restore`.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use replink_transport::incarnation;
use tokio::runtime::Builder;

use crate::serve::print_line;
use crate::staging::Staging;
use crate::storage::{self, Conflict, NewData, OldData, Origin, Replacement};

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
/// The result of a move also fails if the old data is later than its source, or unreadable.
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
    let runtime = Builder::new_current_thread().build()?;
    let new = match with {
        Some(source) => Some(runtime.block_on(NewData::check(source, &staging.scratch()?))?),
        None => None,
    };
    storage::create_behind_link(dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    // The replica may have run since. Replacing its files again would make it forget its votes and entries.
    if let Some(new) = new.as_ref().filter(|new| storage::has_restored(dir, &new.record)) {
        new.use_up()?;
        return Ok(print_line(&format!(
            "{} already has the data of {}",
            dir.display(),
            new.record.escape_debug()
        ))?);
    }
    new.as_ref().map(NewData::refuse_used).transpose()?;

    let replacement = Replacement::lock(dir)?;
    if let Some(origin) = new.as_ref().and_then(|new| new.origin.as_ref()) {
        let old = runtime.block_on(replacement.read_old_data(&staging.scratch()?))?;
        refuse_loss(dir, old, origin)?;
    }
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

/// Fails if the result of the move `origin` may lack acknowledged writes of `old`, which is the data in `directory`.
fn refuse_loss(directory: &Path, old: OldData, origin: &Origin) -> Result<(), String> {
    const BEGIN_AGAIN: &str = "stop all replicas, and begin again at step 1 of the move in RECOVERY.md";
    // The others become ready only if a majority has accepted the move, which shows that this disk has no write that it lacks.
    const GO_ON: &str = "finish the move on the other replicas, and replace this disk once they are ready; if they do not become ready";
    let directory = directory.display();
    let source = origin.source;
    match old {
        OldData::Nothing => Ok(()),
        OldData::Unreadable(error) => Err(format!(
            "cannot read the last entry in {directory}, so it may have writes that this move lacks ({error}); {GO_ON}, \
             {BEGIN_AGAIN}"
        )),
        OldData::Intact(old) => match origin.conflict_with(&old) {
            None => Ok(()),
            Some(Conflict::LeftOut) => Err(format!(
                "{directory} ({old}) is later than the source of this move ({source}), and restore has left it out \
                 because a majority has another history; {GO_ON}, {BEGIN_AGAIN}"
            )),
            Some(Conflict::Unseen) => {
                let mut message = format!(
                    "{directory} ({old}) may have acknowledged writes that the source of this move ({source}) lacks; \
                     {BEGIN_AGAIN}"
                );
                // New machines found a store if they start before the move. A second try would move that one.
                if old.keys == 0 && old.origin.is_none() && old.position.history != source.history {
                    message += "; but if this is an empty store that was founded by mistake, run this command \
                                without --with, and then repeat it";
                }
                Err(message)
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::examples::{disk, moved, position};

    #[test]
    fn only_another_store_without_keys_gets_the_advice_to_empty_it() {
        let origin = moved(position(1, 5, 1, 100), 9).origin.unwrap();
        for (history, keys, may_be_emptied) in [(2, 0, true), (2, 1, false), (1, 0, false)] {
            let mut old = disk(position(history, 6, 0, 3));
            old.keys = keys;
            let error = refuse_loss(Path::new("data"), OldData::Intact(old), &origin).unwrap_err();
            assert_eq!(error.contains("without --with"), may_be_emptied, "{error}");
        }
    }
}
