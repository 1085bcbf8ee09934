//! Turns a copy of one replica's data into the data directories of a new cluster.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use openraft::BasicNode;
use openraft::storage::RaftLogStorage;
use openraft::vote::leader_id_adv::LeaderId;
use replink_tokio::{HistoryId, ReplicaId};

use super::working_copy::{WorkingCopy, copy_databases};
use super::{Medium, STATE, claim, open};
use crate::types::data::{LogId, StoredMembership, Vote};

/// The state machine with which every replica of the new cluster starts.
pub(crate) struct Restored {
    directory: PathBuf,
    /// The ID of the entry that stands for the restore. It is later than any in the backup.
    last: LogId,
}

impl Restored {
    /// Replaces the membership and the history of `copy`.
    pub(crate) fn new(
        copy: WorkingCopy,
        members: BTreeMap<u64, BasicNode>,
        history: HistoryId,
    ) -> io::Result<Self> {
        let (_log, state) = open(&copy.directory, Medium::Disk)?;
        let applied = copy.summary.last;
        let last = LogId::new(LeaderId { term: applied.leader_id.term + 1, node_id: 0 }, applied.index + 1);
        state.begin_history(history, &StoredMembership::new(Some(last), members.into()))?;
        Ok(Self { directory: copy.directory, last })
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
