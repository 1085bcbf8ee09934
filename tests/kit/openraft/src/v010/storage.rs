//! The storage traits of openraft 0.10.

use std::io::{self, Cursor};
use std::ops::RangeBounds;

use futures_util::{Stream, TryStreamExt};
use openraft_010::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft_010::type_config::alias::{EntryOf, SnapshotOf, StoredMembershipOf};
use openraft_010::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership};

use super::{Disk, LogId, SnapshotMeta, Types, Vote};
use crate::disk::{Builder, Image, Machine, Stored, wait_while};

type Snapshot = SnapshotOf<Types, Cursor<Vec<u8>>>;

impl Stored for Types {
    type Vote = Vote;
    type LogId = LogId;
    type Entry = EntryOf<Self>;
    type Meta = SnapshotMeta;

    fn last_index(meta: &SnapshotMeta) -> Option<u64> {
        meta.last_log_id.map(|last| last.index)
    }
}

impl RaftLogReader<Types> for Disk {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self.read(range))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().vote)
    }
}

impl RaftLogStorage<Types> for Disk {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.log();
        let last_entry = log.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last_entry.or(log.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log().vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>> + Send>(
        &mut self,
        entries: I,
        flushed: IOFlushed<Types>,
    ) -> io::Result<()> {
        self.wait_while_stalled().await;
        self.log().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        if *self.is_flush_stalled.borrow() {
            let is_stalled = self.is_flush_stalled.clone();
            tokio::spawn(async move {
                wait_while(&is_stalled).await;
                flushed.io_completed(Ok(()));
            });
        } else {
            flushed.io_completed(Ok(()));
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.keep(..last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.keep(last.index + 1..);
        self.log().purged = Some(last);
        Ok(())
    }
}

impl RaftStateMachine<Types> for Machine<Types> {
    type SnapshotData = Cursor<Vec<u8>>;
    type SnapshotBuilder = Builder<Types>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let applied = self.applied().clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            let position = self.lines.borrow().len();
            self.applied().last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => self.lines.send_modify(|lines| lines.push(line)),
                EntryPayload::Membership(new) => {
                    self.applied().last_membership = StoredMembership::new(Some(entry.log_id), new);
                }
            }
            if let Some(responder) = responder {
                responder.send(position);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<Types> {
        self.builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Cursor<Vec<u8>>) -> io::Result<()> {
        wait_while(&self.is_stalled).await;
        self.install(Image { meta: meta.clone(), bytes: data.into_inner() });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot().map(open))
    }
}

impl RaftSnapshotBuilder<Types> for Builder<Types> {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(open(self.build()))
    }
}

fn open(Image { meta, bytes }: Image<Types>) -> Snapshot {
    Snapshot { meta, snapshot: Cursor::new(bytes) }
}
