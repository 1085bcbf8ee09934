//! The storage traits of openraft 0.9.
//!
//! As some real stores do, the state machine ignores the data that `install_snapshot` gets, and needs a
//! `snapshot_id`.

use std::ops::RangeBounds;

use openraft_09::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft_09::{
    Entry, EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, RaftTypeConfig, Snapshot,
    StorageError, StoredMembership,
};
use replink_openraft_09::Replica;

use super::{File, LogId, SnapshotMeta, Types, Vote};
use crate::disk::{Builder, Disk, Image, Machine, Stored, wait_while};

type Result<T = ()> = std::result::Result<T, StorageError<u128>>;

/// The types that this storage can hold. They differ in the data of their entries, and in their runtime.
pub trait StoredTypes:
    RaftTypeConfig<D: Clone, R = usize, NodeId = u128, Node = Replica, Entry = Entry<Self>, SnapshotData = File>
{
    /// Returns the line that `data` adds to the state machine.
    fn line(data: Self::D) -> Option<String>;
}

impl StoredTypes for Types {
    fn line(data: String) -> Option<String> {
        Some(data)
    }
}

impl<C: StoredTypes> Stored for C {
    type Vote = Vote;
    type LogId = LogId;
    type Entry = Entry<Self>;
    type Meta = SnapshotMeta;

    fn last_index(meta: &SnapshotMeta) -> Option<u64> {
        meta.last_log_id.map(|last| last.index)
    }
}

impl<C: StoredTypes> RaftLogReader<C> for Disk<C> {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> Result<Vec<Entry<C>>> {
        Ok(self.read(range))
    }
}

impl<C: StoredTypes> RaftLogStorage<C> for Disk<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>> {
        let log = self.log();
        let last_entry = log.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last_entry.or(log.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result {
        self.log().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>> {
        Ok(self.log().vote)
    }

    /// A stalled disk can read the entries, but has not flushed them.
    async fn append<I: IntoIterator<Item = Entry<C>> + Send>(
        &mut self,
        entries: I,
        flushed: LogFlushed<C>,
    ) -> Result {
        self.log().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        let disk = self.clone();
        tokio::spawn(async move {
            disk.wait_while_stalled().await;
            wait_while(&disk.is_flush_stalled).await;
            flushed.log_io_completed(Ok(()));
        });
        Ok(())
    }

    async fn truncate(&mut self, first: LogId) -> Result {
        self.keep(..first.index);
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> Result {
        self.keep(last.index + 1..);
        self.log().purged = Some(last);
        Ok(())
    }
}

impl<C: StoredTypes> RaftStateMachine<C> for Machine<C> {
    type SnapshotBuilder = Builder<C>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership<u128, Replica>)> {
        let applied = self.applied().clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<I: IntoIterator<Item = Entry<C>>>(&mut self, entries: I) -> Result<Vec<usize>> {
        let mut positions = Vec::new();
        for Entry { log_id, payload } in entries {
            positions.push(self.lines.borrow().len());
            self.applied().last_log_id = Some(log_id);
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(data) => self.lines.send_modify(|lines| lines.extend(C::line(data))),
                EntryPayload::Membership(new) => {
                    self.applied().last_membership = StoredMembership::new(Some(log_id), new);
                }
            }
        }
        Ok(positions)
    }

    async fn get_snapshot_builder(&mut self) -> Builder<C> {
        self.builder()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<File>> {
        Ok(Box::new(File::create(&self.received)))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, _: Box<File>) -> Result {
        assert_ne!(meta.snapshot_id, "");
        wait_while(&self.is_stalled).await;
        self.install(Image { meta: meta.clone(), bytes: self.received.lock().unwrap().clone() });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<C>>> {
        Ok(self.snapshot().map(open))
    }
}

impl<C: StoredTypes> RaftSnapshotBuilder<C> for Builder<C> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<C>> {
        Ok(open(self.build()))
    }
}

fn open<C: StoredTypes>(Image { mut meta, bytes }: Image<C>) -> Snapshot<C> {
    meta.snapshot_id = meta.last_log_id.unwrap_or_default().to_string();
    Snapshot { meta, snapshot: Box::new(File::with(bytes)) }
}
