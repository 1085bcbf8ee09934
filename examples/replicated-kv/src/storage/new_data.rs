//! [`NewData`]: one replica's directory in the result of `restore`, on its way to the data directory.
//!
//! It may be used only once. A replica that got it again would have forgotten its votes and entries since the
//! restore.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::{LOG, ORIGIN, OWNER, Origin, Position, STATE, WorkingCopy, backup, disk, owner_id, record};

/// A directory that `restore` has written.
pub(crate) struct NewData {
    pub(crate) directory: PathBuf,
    /// The [`record`] that names the replica, and the history that the restore has begun.
    pub(crate) record: String,
    /// Only the result of a move has one.
    pub(crate) origin: Option<Origin>,
    /// Where the data ends, or `None` if it has been used, and only its record is left.
    pub(crate) position: Option<Position>,
}

impl NewData {
    /// Verifies `directory`, with a temporary copy in `scratch`. Fails with `NotFound` if the data has been
    /// deleted unused.
    pub(crate) async fn check(directory: &Path, scratch: &Path) -> io::Result<Self> {
        if let Some(record) = record::stored(directory)
            && owner_id(directory).is_none()
        {
            return Ok(Self { directory: directory.to_owned(), record, origin: None, position: None });
        }
        let copy = WorkingCopy::new(directory, scratch).await?;
        let is_from_restore = copy.summary.ends_at_restore && !backup::is_backup(directory);
        let position = copy.summary.position;
        let history = position.history.filter(|_| is_from_restore);
        let origin = copy.summary.origin.clone();
        copy.delete()?;
        let Some((replica, history)) = owner_id(directory).zip(history) else {
            return Err(io::Error::other(format!(
                "{} is not a directory that restore has written, or a replica has run on it; run replicated-kv restore, \
                 and pass this replica's part of the result",
                directory.display()
            )));
        };
        // Ignoring the file would turn a move into a restore that may overwrite anything.
        if origin.is_none() && directory.join(ORIGIN).symlink_metadata().is_ok() {
            return Err(io::Error::other(format!(
                "{} is unreadable or damaged; copy the result of restore again",
                directory.join(ORIGIN).display()
            )));
        }
        let record = record::new(replica, history);
        Ok(Self { directory: directory.to_owned(), record, origin, position: Some(position) })
    }

    /// Deletes the data, and leaves only its record.
    pub(crate) fn use_up(&self) -> io::Result<()> {
        let delete = || {
            record::write(&self.directory, &self.record)?;
            // `check` takes the directory for used once the owner has gone.
            for name in [OWNER, STATE, LOG, ORIGIN] {
                disk::remove(&self.directory.join(name))?;
            }
            File::open(&self.directory)?.sync_all()
        };
        delete().map_err(|error: io::Error| {
            io::Error::other(format!(
                "the data is in place, but cannot be deleted from {}: {error}; delete that directory, so that \
                 it is never used again, and then start the replica",
                self.directory.display()
            ))
        })
    }
}
