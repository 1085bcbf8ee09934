//! A checked copy of one replica's databases, from which `backup` and `restore` make their results.
//!
//! redb writes to every database that it opens, so neither command opens its source.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage;
use openraft::{LogIdOptionExt, RaftLogReader};
use replink_tokio::ReplicaId;
use replink_transport::config::open_file;

use super::{
    LOG, Medium, Origin, PROBATION, Position, STATE, Summary, backup, create_directory, disk, open, owner_id,
    refuse_unfinished,
};

/// Closed databases whose state machine has applied the whole log.
pub(crate) struct WorkingCopy {
    pub(crate) source: PathBuf,
    pub(super) directory: PathBuf,
    pub(crate) summary: Summary,
}

impl WorkingCopy {
    /// Copies `source`, which is a backup or the data of a stopped replica, into `directory`.
    pub(crate) async fn new(source: &Path, directory: &Path) -> io::Result<Self> {
        refuse_dangling_link(source)?;
        refuse_unfinished(source)?;
        copy_databases(source, directory, &[STATE, LOG])?;
        let unusable = |error| io::Error::other(format!("cannot use {}: {error}", source.display()));
        if backup::is_backup(source) {
            backup::verify(source, directory).map_err(unusable)?;
        }
        let summary = check_and_replay(source, directory).await.and_then(require_data).map_err(unusable)?;
        Ok(Self { source: source.to_owned(), directory: directory.to_owned(), summary })
    }

    /// Returns whether the source's replica had started with an empty directory, and had not caught up yet.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.source.join(PROBATION).exists()
    }

    /// Returns the source's replica, if the copy has every entry that it has acknowledged.
    pub(crate) fn complete_replica(&self) -> Option<ReplicaId> {
        owner_id(&self.source).filter(|_| !self.is_incomplete())
    }

    /// Reads the copy back, and makes a backup of it.
    pub(crate) async fn into_backup(self) -> io::Result<Summary> {
        let read = require_data(check_and_replay(&self.source, &self.directory).await?)?;
        if read != self.summary {
            let written = self.summary;
            return Err(io::Error::other(format!("wrote {written}, but read back {read}; use another disk")));
        }
        if let Some(origin) = &read.origin {
            origin.write(&self.directory)?;
        }
        backup::seal(&self.directory, owner_id(&self.source).unwrap_or(ReplicaId(0)))?;
        Ok(read)
    }

    /// Frees the copy's disk space.
    pub(crate) fn delete(self) -> io::Result<()> {
        fs::remove_dir_all(self.directory)
    }
}

fn require_data(summary: Option<Summary>) -> io::Result<Summary> {
    summary.ok_or_else(|| io::Error::other("it holds no data"))
}

fn refuse_dangling_link(source: &Path) -> io::Result<()> {
    // A trailing slash would make the system follow the link.
    match fs::read_link(source.components().as_path()) {
        Ok(target) if matches!(source.try_exists(), Ok(false)) => Err(io::Error::other(format!(
            "{} is only a symbolic link to the missing {}, as `cp -a` makes it of a data directory under systemd; use a \
             replica's data directory, or a backup from replicated-kv backup",
            source.display(),
            target.display()
        ))),
        _ => Ok(()),
    }
}

/// Verifies every page of the databases in `directory`, which are copies from `source`, and applies the rest
/// of the log. Returns `None` if they hold no data.
///
/// A replica learns late that an entry has committed, so this applies every entry. One that was never
/// committed belongs to a write whose client was told that the outcome is unknown.
pub(super) async fn check_and_replay(source: &Path, directory: &Path) -> io::Result<Option<Summary>> {
    // This comes first, because a write would give a damaged page a correct checksum.
    for name in [STATE, LOG] {
        if disk::check_integrity(directory, name)? {
            tracing::warn!(
                "redb had to repair the copy of {}, as it does after a crash; if the last write in that file is damaged, \
                 the copy lacks it; prefer a replica that has stopped cleanly",
                source.join(name).display()
            );
        }
    }
    let (mut log, state) = open(directory, Medium::Disk)?;
    let mut applied = state.applied()?.0;
    let log_state = log.get_log_state().await?;
    let end = log_state.last_log_id.next_index();
    while applied.next_index() < end {
        let entries = log.limited_get_log_entries(applied.next_index(), end).await?;
        if entries.first().is_none_or(|first| first.log_id.index != applied.next_index()) {
            return Err(io::Error::other("it has a gap between its state and its log"));
        }
        state.replay(&entries)?;
        applied = entries.last().map(|entry| entry.log_id);
    }
    state.sync()?;
    let Some(last) = applied.filter(|applied| applied.index > 0) else { return Ok(None) };
    let reader = state.reader();
    let history = reader.history();
    let (_, membership) = state.applied()?;
    // A directory that 0.1.4 has replaced may still have the origin of the old data. Without an origin, the
    // data only looks later.
    let origin = Origin::read(source).ok().flatten().filter(|origin| origin.result.history == history);
    Ok(Some(Summary {
        position: Position { history, last: last.into() },
        keys: reader.key_count()?,
        voter_sets: membership.membership().get_joint_config().clone(),
        ends_at_restore: log_state.last_purged_log_id == Some(last) && *membership.log_id() == Some(last),
        origin,
    }))
}

/// Creates the directory `to`, and copies the databases `names` into it. Fails if a replica has them open.
pub(super) fn copy_databases(from: &Path, to: &Path, names: &[&str]) -> io::Result<()> {
    create_directory(to)?;
    // Each lock is held to the end, so that no replica starts between two copies.
    let mut locked = Vec::new();
    for name in names {
        let path = from.join(name);
        let failed = |action: String, error: io::Error| {
            io::Error::new(error.kind(), format!("cannot {action}: {error}"))
        };
        let mut source =
            open_file(&path).map_err(|error| failed(format!("read {}", path.display()), error))?;
        // A file system that has no locks may still hold a backup.
        if matches!(source.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(io::Error::other(format!("{} is in use; stop its replica first", path.display())));
        }
        let mut target = File::create_new(to.join(name))?;
        io::copy(&mut source, &mut target)
            .and_then(|_| target.sync_all())
            .map_err(|error| failed(format!("copy {} into {}", path.display(), to.display()), error))?;
        locked.push(source);
    }
    Ok(())
}
