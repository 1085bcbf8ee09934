//! Turns a backup of one data directory into the data directories of a new cluster.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage;
use openraft::vote::leader_id_adv::LeaderId;
use openraft::{BasicNode, LogIdOptionExt, RaftLogReader};
use replink_tokio::{HistoryId, ReplicaId};

use super::{LOG, Medium, STATE, claim, open};
use crate::types::data::{LogId, StoredMembership, Vote};

/// The state machine with which every replica of the new cluster starts.
pub(crate) struct Restored {
    directory: PathBuf,
    /// The ID of the entry that stands for the restore. It is later than any in the backup.
    last: LogId,
}

impl Restored {
    /// Copies `backup` to `directory`, applies the rest of its log, and replaces its membership and its history.
    ///
    /// A replica learns late that an entry has committed, so this applies every entry. One that was never committed
    /// belongs to a write whose client was told that the outcome is unknown.
    pub(crate) async fn new(
        backup: &Path,
        directory: &Path,
        members: BTreeMap<u64, BasicNode>,
        history: HistoryId,
    ) -> io::Result<Self> {
        copy_databases(backup, directory, &[STATE, LOG])?;
        let (mut log, state) = open(directory, Medium::Disk)?;
        let unusable =
            |problem| io::Error::other(format!("{} {problem}; use another backup", backup.display()));
        let mut applied = state.applied()?.0;
        let end = log.get_log_state().await?.last_log_id.next_index();
        while applied.next_index() < end {
            let entries = log.limited_get_log_entries(applied.next_index(), end).await?;
            if entries.first().is_none_or(|first| first.log_id.index != applied.next_index()) {
                return Err(unusable("has a gap between its state and its log"));
            }
            state.replay(&entries)?;
            applied = entries.last().map(|entry| entry.log_id);
        }
        let applied = applied.filter(|applied| applied.index > 0).ok_or_else(|| unusable("holds no data"))?;
        let last = LogId::new(LeaderId { term: applied.leader_id.term + 1, node_id: 0 }, applied.index + 1);
        state.begin_history(history, &StoredMembership::new(Some(last), members.into()))?;
        Ok(Self { directory: directory.to_owned(), last })
    }

    /// Creates the data directory of `replica`. Its log is empty, and begins after the restored state.
    pub(crate) async fn write(&self, directory: &Path, cluster: &str, replica: ReplicaId) -> io::Result<()> {
        copy_databases(&self.directory, directory, &[STATE])?;
        let (mut log, _state) = open(directory, Medium::Disk)?;
        log.purge(self.last).await?;
        // The first leader's entries must have a later term than the restored state.
        log.save_vote(&Vote::new(self.last.leader_id.term, 0)).await?;
        claim(directory, cluster, replica)
    }
}

/// Creates the directory `to`, and copies the databases `names` into it. Fails if a replica has them open.
fn copy_databases(from: &Path, to: &Path, names: &[&str]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    // Each lock is held to the end, so that no replica starts between two copies.
    let mut locked = Vec::new();
    for name in names {
        let path = from.join(name);
        let mut source = File::open(&path).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
        })?;
        // A file system that has no locks may still hold a backup.
        if matches!(source.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(io::Error::other(format!("{} is in use; stop its replica first", path.display())));
        }
        let mut target = File::create_new(to.join(name))?;
        io::copy(&mut source, &mut target)?;
        target.sync_all()?;
        locked.push(source);
    }
    Ok(())
}
