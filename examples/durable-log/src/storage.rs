//! openraft's log and state machine. Only the [`History`] concerns the network.
//!
//! Each change rewrites the whole log, which snapshots keep short. A real server appends to a file.

#![expect(clippy::result_large_err, reason = "openraft chooses the type of the error")]

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    Entry, EntryPayload, LogId, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership, Vote,
};
use replink_openraft_09::Replica;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use crate::Types;
use crate::files::Files;
use crate::history::History;

const LOG_FILE: &str = "log.json";
const SNAPSHOT_FILE: &str = "snapshot.json";

type Result<T = ()> = std::result::Result<T, StorageError<u64>>;

/// Reads the log and the last snapshot. openraft applies the committed entries that follow that snapshot.
pub(crate) async fn open(files: Files, history: History) -> io::Result<(Log, Machine)> {
    let data = files.read(LOG_FILE).await?.unwrap_or_default();
    let state: State = files.read(SNAPSHOT_FILE).await?.unwrap_or_default();
    history.find_in(&state.lines);
    state.print_from(0);
    let (saved, snapshot) = watch::channel(state.clone());
    let log = Log { files: files.clone(), data: Arc::new(Mutex::new(data)), snapshot };
    Ok((log, Machine { files, history, state, saved: Arc::new(Mutex::new(saved)) }))
}

#[derive(Clone)]
pub(crate) struct Log {
    files: Files,
    data: Arc<Mutex<LogData>>,
    /// The snapshot that is on disk.
    snapshot: watch::Receiver<State>,
}

#[derive(Default, Serialize, Deserialize)]
struct LogData {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    entries: BTreeMap<u64, Entry<Types>>,
}

impl Log {
    /// Returns once the disk has the change.
    async fn update(&self, change: impl FnOnce(&mut LogData)) -> Result {
        let mut data = self.data.lock().await;
        change(&mut data);
        Ok(self.files.write(LOG_FILE, &*data).await.map_err(|error| StorageIOError::write_logs(&error))?)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<Types>>> {
        Ok(self.data.lock().await.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let data = self.data.lock().await;
        let last_entry = data.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: data.purged, last_log_id: last_entry.or(data.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result {
        self.update(|data| data.vote = Some(*vote)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        Ok(self.data.lock().await.vote)
    }

    /// Without this, a leader that restarts could answer a read from an older state than it has acknowledged.
    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result {
        self.update(|data| data.committed = committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>> {
        Ok(self.data.lock().await.committed)
    }

    async fn append<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
        flushed: LogFlushed<Types>,
    ) -> Result {
        self.update(|data| data.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))))
            .await?;
        // Only now. A leader that restarts keeps its term, and would reuse the IDs of any entries that it has
        // lost.
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, first: LogId<u64>) -> Result {
        self.update(|data| data.entries.retain(|&index, _| index < first.index)).await
    }

    async fn purge(&mut self, last: LogId<u64>) -> Result {
        // openraft purges while the leader's snapshot is still being installed. A crash must not lose both.
        let is_covered = |snapshot: &State| snapshot.meta.last_log_id >= Some(last);
        self.snapshot.wait_for(is_covered).await.map_err(|error| StorageIOError::write_logs(&error))?;
        self.update(|data| {
            data.entries.retain(|&index, _| index > last.index);
            data.purged = Some(last);
        })
        .await
    }
}

/// The list after the entry `meta.last_log_id`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    meta: SnapshotMeta<u64, Replica>,
    lines: Vec<String>,
}

impl State {
    fn print_from(&self, first: usize) {
        for (position, line) in self.lines.iter().enumerate().skip(first) {
            println!("line {position}: {}", line.escape_debug());
        }
    }

    fn to_snapshot(&self) -> Snapshot<Types> {
        let bytes = serde_json::Value::from(self.lines.clone()).to_string().into_bytes();
        let snapshot_id = self.meta.last_log_id.unwrap_or_default().to_string();
        Snapshot {
            meta: SnapshotMeta { snapshot_id, ..self.meta.clone() },
            snapshot: Box::new(Cursor::new(bytes)),
        }
    }
}

/// The state machine. A write appends a line, and returns its position. A clone builds the snapshot of its
/// moment.
#[derive(Clone)]
pub(crate) struct Machine {
    files: Files,
    history: History,
    state: State,
    /// The snapshot that is on disk. The lock is held while the file is written.
    saved: Arc<Mutex<watch::Sender<State>>>,
}

impl Machine {
    /// Writes the state as the snapshot, unless a newer one has been installed meanwhile.
    async fn save(&self) -> Result {
        let saved = self.saved.lock().await;
        if saved.borrow().meta.last_log_id < self.state.meta.last_log_id {
            let written = self.files.write(SNAPSHOT_FILE, &self.state).await;
            written.map_err(|error| StorageIOError::write_snapshot(None, &error))?;
            saved.send_replace(self.state.clone());
        }
        Ok(())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, Replica>)> {
        Ok((self.state.meta.last_log_id, self.state.meta.last_membership.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Result<Vec<usize>> {
        let State { meta, lines } = &mut self.state;
        let printed = lines.len();
        let mut positions = Vec::new();
        for Entry { log_id, payload } in entries {
            positions.push(lines.len());
            meta.last_log_id = Some(log_id);
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => lines.push(line),
                EntryPayload::Membership(new) => {
                    meta.last_membership = StoredMembership::new(Some(log_id), new);
                }
            }
        }
        // `Raft::new` applies the committed entries on the disk, so their history is set before the first
        // RPC.
        self.history.find_in(&lines[printed..]);
        self.state.print_from(printed);
        Ok(positions)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, Replica>,
        data: Box<Cursor<Vec<u8>>>,
    ) -> Result {
        let lines = serde_json::from_slice(data.get_ref())
            .map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        let earlier = std::mem::replace(&mut self.state, State { meta: meta.clone(), lines });
        self.save().await?;
        self.history.find_in(&self.state.lines);
        println!("installed the leader's snapshot");
        self.state.print_from(earlier.lines.len());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        let snapshot = self.saved.lock().await.borrow().to_snapshot();
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        self.save().await?;
        Ok(self.state.to_snapshot())
    }
}
