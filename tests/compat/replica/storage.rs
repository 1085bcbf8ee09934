//! The log and the state machine of `raft.rs`, in memory.
//!
//! `.ci/compat` builds this package inside each release, where today's examples and test crates do not exist.

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership};
use tokio::sync::watch;

use crate::Types;

type Snapshot = SnapshotOf<Types, Cursor<Vec<u8>>>;

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: BTreeMap<u64, EntryOf<Types>>,
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(lock(&self.0).entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(lock(&self.0).vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = lock(&self.0);
        let last_log_id = log.entries.last_key_value().map(|(_, entry)| entry.log_id).or(log.purged);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        lock(&self.0).vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>>>(
        &mut self,
        entries: I,
        flushed: IOFlushed<Types>,
    ) -> io::Result<()> {
        lock(&self.0).entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        lock(&self.0).entries.split_off(&last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut log = lock(&self.0);
        (log.entries, log.purged) = (log.entries.split_off(&(last.index + 1)), Some(last));
        Ok(())
    }
}

/// A list of lines. A write appends one, and returns its position.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    pub(crate) lines: watch::Sender<Vec<String>>,
    data: Arc<Mutex<MachineData>>,
}

#[derive(Default)]
struct MachineData {
    applied: SnapshotMetaOf<Types>,
    snapshot: Option<Snapshot>,
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Cursor<Vec<u8>>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = lock(&self.data).applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            let (applied, position) = (&mut lock(&self.data).applied, self.lines.borrow().len());
            applied.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => {
                    self.lines.send_modify(|lines| lines.push(line.into_checked_text()));
                }
                EntryPayload::Membership(new) => {
                    applied.last_membership = StoredMembership::new(Some(entry.log_id), new);
                }
            }
            if let Some(responder) = responder {
                responder.send(position);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let text: String = self.lines.borrow().iter().flat_map(|line| [line, "\n"]).collect();
        Builder(
            self.clone(),
            Snapshot { meta: lock(&self.data).applied.clone(), snapshot: Cursor::new(text.into()) },
        )
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: Cursor<Vec<u8>>,
    ) -> io::Result<()> {
        let text = str::from_utf8(snapshot.get_ref()).map_err(io::Error::other)?;
        self.lines.send_replace(text.split_terminator('\n').map(str::to_owned).collect());
        *lock(&self.data) =
            MachineData { applied: meta.clone(), snapshot: Some(Snapshot { meta: meta.clone(), snapshot }) };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(lock(&self.data).snapshot.clone())
    }
}

/// A snapshot that is not yet the machine's current one.
pub(crate) struct Builder(Machine, Snapshot);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let Self(machine, built) = self;
        let current = &mut lock(&machine.data).snapshot;
        // A newer one may have been installed meanwhile.
        current.take_if(|current| current.meta.last_log_id < built.meta.last_log_id);
        Ok(current.get_or_insert_with(|| built.clone()).clone())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
