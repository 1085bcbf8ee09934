//! Turns a copy of one replica's data into the data directories of a new cluster.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use openraft::BasicNode;
use openraft::storage::RaftLogStorage;
use openraft::vote::leader_id_adv::LeaderId;
use replink_tokio::{HistoryId, ReplicaId};

use super::working_copy::{WorkingCopy, copy_databases};
use super::{Medium, Origin, Position, STATE, claim, open, record};
use crate::types::data::{LogId, StoredMembership, Vote};

/// The state machine with which every replica of the new cluster starts.
pub(crate) struct Restored {
    directory: PathBuf,
    history: HistoryId,
    /// The ID of the entry that stands for the restore. It is later than any in the backup.
    last: LogId,
    origin: Option<Origin>,
}

impl Restored {
    /// Replaces the membership and the history of `copy`.
    ///
    /// A move passes what it has `superseded`, and its directories then record their [`Origin`].
    pub(crate) fn new(
        copy: WorkingCopy,
        members: BTreeMap<u64, BasicNode>,
        history: HistoryId,
        superseded: Option<Vec<Position>>,
    ) -> io::Result<Self> {
        let (_log, state) = open(&copy.directory, Medium::Disk)?;
        let entry = copy.summary.position.last.after_restore();
        let last = LogId::new(LeaderId { term: entry.term, node_id: entry.leader }, entry.index);
        state.begin_history(history, &StoredMembership::new(Some(last), members.into()))?;
        let origin = superseded.map(|superseded| Origin {
            result: Position { history: Some(history), last: entry },
            source: copy.summary.effective_position(),
            superseded,
        });
        Ok(Self { directory: copy.directory, history, last, origin })
    }

    /// Creates the data directory of `replica`. Its log is empty, and begins after the restored state.
    pub(crate) async fn write(&self, directory: &Path, cluster: &str, replica: ReplicaId) -> io::Result<()> {
        copy_databases(&self.directory, directory, &[STATE])?;
        let (mut log, _state) = open(directory, Medium::Disk)?;
        log.purge(self.last).await?;
        // The first leader's entries must have a later term than the restored state.
        log.save_vote(&Vote::new(self.last.leader_id.term, 0)).await?;
        if let Some(origin) = &self.origin {
            origin.write(directory)?;
        }
        record::write(directory, &record::new(replica, self.history))?;
        claim(directory, cluster, replica)
    }
}
