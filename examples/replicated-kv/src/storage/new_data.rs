//! [`NewData`]: one replica's directory in the result of `restore`, on its way to the data directory.
//!
//! It may be used only once. A replica that got it again would have forgotten its votes and entries since the restore.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use replink_transport::config::open_file;

use super::{
    LOG, ORIGIN, OWNER, Origin, RESTORED, STATE, WorkingCopy, backup, disk, is_unfinished, owner_id,
};

/// More than the length of a [`RESTORED`] file.
const RECORD_BYTES_MAX: u64 = 128;

/// A directory that `restore` has written.
pub(crate) struct NewData {
    pub(super) directory: PathBuf,
    /// Names the replica and the history that the restore has begun. This text is the contents of [`RESTORED`].
    pub(crate) record: String,
    /// Only the result of a move has one.
    pub(crate) origin: Option<Origin>,
    is_used: bool,
}

impl NewData {
    /// Verifies `directory`, with a temporary copy in `scratch`.
    pub(crate) async fn check(directory: &Path, scratch: &Path) -> io::Result<Self> {
        if let Some(record) = used_record(directory) {
            return Ok(Self { directory: directory.to_owned(), record, origin: None, is_used: true });
        }
        let copy = WorkingCopy::new(directory, scratch).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => io::Error::other(format!(
                "{error}; give --with this replica's part of the result of restore; if that has been deleted, stop all \
                 replicas, and begin again at step 1 in RECOVERY.md"
            )),
            _ => error,
        })?;
        let is_from_restore = copy.summary.ends_at_restore && !backup::is_backup(directory);
        let history = copy.summary.position.history.filter(|_| is_from_restore);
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
        let record = format!("replica {replica} of the history {history}");
        Ok(Self { directory: directory.to_owned(), record, origin, is_used: false })
    }

    /// Fails if the data has been moved already.
    pub(crate) fn refuse_used(&self) -> io::Result<()> {
        if !self.is_used {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} has been moved to a data directory already; if that is lost, replace this replica's disk, or run \
             restore again for all replicas",
            self.directory.display()
        )))
    }

    /// Deletes the data, and leaves only its record.
    pub(crate) fn use_up(&self) -> io::Result<()> {
        let delete = || {
            let mut file = disk::temp_file(&self.directory)?;
            file.write_all(self.record.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(self.directory.join(RESTORED))?;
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

/// Returns the [record](NewData::record) of a directory that `restore` has written, once `replace` has used it.
pub(crate) fn used_record(directory: &Path) -> Option<String> {
    read_record(directory).filter(|_| owner_id(directory).is_none())
}

/// Returns whether `replace` has put the data with this [record](NewData::record) into `directory`.
pub(crate) fn has_restored(directory: &Path, record: &str) -> bool {
    read_record(directory).as_deref() == Some(record) && !is_unfinished(directory)
}

fn read_record(directory: &Path) -> Option<String> {
    let file = open_file(directory.join(RESTORED)).ok()?;
    io::read_to_string(file.take(RECORD_BYTES_MAX)).ok()
}
