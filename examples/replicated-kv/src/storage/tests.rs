//! Tests of the storage: openraft's conformance suite, restarts, simulated crashes and damaged files.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::{blank_ent, membership_ent};
use openraft::{EntryPayload, Membership, RaftLogReader, RaftSnapshotBuilder, StorageHelper};
use replink_transport::frame::ReplicaId;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::snapshot::SnapshotReader;
use super::{LOG, LOST_DATA_REMEDY, LogStore, Medium, STATE, StateMachine, claim, is_claimed, open};
use crate::types::{Entry, LogId, Snapshot, StorageError, TypeConfig, Vote, Write};

const TIMEOUT: Duration = Duration::from_secs(120);

struct Builder(Medium);

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let directory = TempDir::new().unwrap();
        let (log, state) = open(directory.path(), self.0).unwrap();
        Ok((directory, log, state))
    }
}

#[tokio::test]
async fn openraft_suite_passes_on_disk() {
    Suite::test_all(Builder(Medium::Disk)).await.unwrap();
}

#[tokio::test]
async fn openraft_suite_passes_in_memory() {
    Suite::test_all(Builder(Medium::Memory)).await.unwrap();
}

/// A partly written database cannot be opened, and a crash or a full disk can interrupt its creation.
#[test]
#[cfg(target_os = "linux")]
fn interrupted_first_start_does_not_block_the_next() {
    use std::mem::MaybeUninit;

    use rustix::fs::inotify;

    use super::disk::TEMP_PREFIX;

    let directory = TempDir::new().unwrap();
    let half = directory.path().join(format!("{TEMP_PREFIX}half"));
    fs::write(&half, [0; 4096]).unwrap();
    let watch = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(&watch, directory.path(), inotify::WatchFlags::CREATE).unwrap();
    drop(open(directory.path(), Medium::Disk).unwrap());
    assert!(!half.exists(), "the stale temporary file was not removed");
    let (mut buffer, mut created) = ([MaybeUninit::uninit(); 4096], 0);
    let mut events = inotify::Reader::new(watch, &mut buffer);
    while let Ok(event) = events.next() {
        let name = event.file_name().unwrap().to_str().unwrap();
        assert!(name.starts_with(TEMP_PREFIX), "{name} was created under its final name");
        created += 1;
    }
    assert_eq!(created, 2, "the log and the state");
}

fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    openraft::testing::log_id::<TypeConfig>(term, leader, index)
}

async fn apply(state: &mut StateMachine, entries: impl IntoIterator<Item = Entry, IntoIter: Send>) {
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
}

fn put(index: u64, key: &str, value: &'static str) -> Entry {
    let value = Bytes::from_static(value.as_bytes());
    Entry {
        log_id: log_id(1, 0, index),
        payload: EntryPayload::Normal(Write::Put { key: key.into(), value }),
    }
}

#[tokio::test]
async fn data_survives_reopening() {
    let directory = TempDir::new().unwrap();
    let (mut log, mut state) = open(directory.path(), Medium::Disk).unwrap();
    assert!(log.is_pristine());
    let members = Membership::new_with_defaults(vec![BTreeSet::from([0, 1])], []);
    let membership = Entry { log_id: log_id(1, 0, 2), payload: EntryPayload::Membership(members) };
    let entries = vec![blank_ent::<TypeConfig>(1, 0, 0), put(1, "a", "one"), membership, put(3, "b", "two")];
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    log.blocking_append(entries.clone()).await.unwrap();
    apply(&mut state, entries[..2].to_vec()).await;
    drop((log, state));
    let (mut log, state) = open(directory.path(), Medium::Disk).unwrap();
    assert!(!log.is_pristine());
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 0, 3)));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
    let (applied, _) = state.applied().unwrap();
    let membership = log.last_membership(applied).unwrap().unwrap();
    assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [0, 1]);
    assert_eq!(log.last_membership(Some(log_id(1, 0, 2))).unwrap(), None);
}

#[test]
fn empty_database_file_is_refused() {
    for name in [LOG, STATE] {
        let directory = TempDir::new().unwrap();
        drop(open(directory.path(), Medium::Disk).unwrap());
        fs::write(directory.path().join(name), "").unwrap();
        let error = open(directory.path(), Medium::Disk).unwrap_err().to_string();
        assert!(
            error.contains(name) && error.contains("is empty") && error.contains(LOST_DATA_REMEDY),
            "{error}"
        );
    }
}

#[test]
fn open_databases_are_locked() {
    let directory = TempDir::new().unwrap();
    let _first = open(directory.path(), Medium::Disk).unwrap();
    let error = open(directory.path(), Medium::Disk).unwrap_err().to_string();
    assert!(error.contains("already open") && !error.contains(LOST_DATA_REMEDY), "{error}");
}

/// Moves the database `name` into a memory file, and returns a function that makes every later write fail.
#[cfg(target_os = "linux")]
fn make_breakable(directory: &TempDir, name: &str) -> impl Fn() {
    use std::os::fd::AsRawFd;

    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    let path = directory.path().join(name);
    let memory = memfd_create(name, MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).unwrap();
    let target = format!("/proc/self/fd/{}", memory.as_raw_fd());
    fs::write(&target, fs::read(&path).unwrap()).unwrap();
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(target, path).unwrap();
    move || fcntl_add_seals(&memory, SealFlags::WRITE).unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn every_error_after_a_failed_write_gives_its_cause() {
    let directory = TempDir::new().unwrap();
    drop(open(directory.path(), Medium::Disk).unwrap());
    let break_log = make_breakable(&directory, LOG);
    let break_state = make_breakable(&directory, STATE);
    let (mut log, mut state) = open(directory.path(), Medium::Disk).unwrap();
    apply(&mut state, [put(0, "k", "v")]).await;

    break_log();
    let cause = "cannot write log.redb: Operation not permitted (os error 1)";
    assert_eq!(log.save_vote(&Vote::new(1, 0)).await.unwrap_err().to_string(), cause);
    assert_eq!(log.save_vote(&Vote::new(2, 0)).await.unwrap_err().to_string(), cause);
    assert_eq!(log.truncate_after(None).await.unwrap_err().to_string(), cause);

    break_state();
    // The check before a purge syncs the state, and has no caller to which it could return the error.
    assert!(!state.durable().reaches(log_id(1, 0, 0)));
    let cause = "cannot write state.redb: Operation not permitted (os error 1)";
    assert_eq!(state.replay(&[put(1, "k", "w")]).unwrap_err().to_string(), cause);
    assert_eq!(state.get_snapshot_builder().await.build_snapshot().await.unwrap_err().to_string(), cause);
}

#[tokio::test]
async fn log_reads_span_disk_and_cache() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path(), Medium::Disk).unwrap();
    let entries: Vec<Entry> = (0..10_000).map(|index| put(index, "k", "v")).collect();
    log.blocking_append(entries.clone()).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 10_000);
    assert_eq!(log.try_get_log_entries(10..13).await.unwrap(), entries[10..13]);
    assert_eq!(log.try_get_log_entries(9_990..).await.unwrap(), entries[9_990..]);
    log.purge(log_id(1, 0, 99)).await.unwrap();
    log.truncate_after(Some(log_id(1, 0, 199))).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 0, 199)));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries[100..200]);
    log.blocking_append(entries[200..300].to_vec()).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries[100..300]);
    log.truncate_after(Some(log_id(1, 0, 99))).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 0, 99)));
}

/// The other replicas can commit an entry before this one has written it.
#[tokio::test]
async fn stored_commit_index_never_leads_the_log() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path(), Medium::Disk).unwrap();
    log.append([put(0, "k", "v")], IOFlushed::noop()).await.unwrap();
    for index in [0, 2] {
        log.save_committed(Some(log_id(1, 0, index))).await.unwrap();
        log.save_vote(&Vote::new(index, 1)).await.unwrap();
    }
    drop(log);
    let (mut log, _) = open(directory.path(), Medium::Disk).unwrap();
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 0, 0)));
}

/// Each batch must fit in one frame.
#[tokio::test]
async fn large_entries_are_read_a_few_at_a_time() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path(), Medium::Disk).unwrap();
    let large = |index| {
        let payload = Write::Put { key: "k".into(), value: vec![7; 400_000].into() };
        Entry { log_id: log_id(1, 0, index), payload: EntryPayload::Normal(payload) }
    };
    log.blocking_append((0..100).map(large).collect::<Vec<_>>()).await.unwrap();
    assert_eq!(log.limited_get_log_entries(0, 50).await.unwrap().len(), 2);
    assert_eq!(log.limited_get_log_entries(97, 98).await.unwrap().len(), 1);
}

#[tokio::test]
async fn snapshot_transfers_the_state_to_another_replica() {
    let (one, two) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (_log, mut from) = open(one.path(), Medium::Disk).unwrap();
    apply(&mut from, [put(0, "a", "one"), put(1, "b", "two")]).await;
    let built = from.get_snapshot_builder().await.build_snapshot().await.unwrap();
    // This entry is applied after the snapshot, so it must not be transferred.
    apply(&mut from, [put(2, "c", "three")]).await;
    let (_log, mut to) = open(two.path(), Medium::Disk).unwrap();
    apply(&mut to, [put(0, "z", "gone")]).await;
    let mut received = tokio::fs::File::from_std(tempfile::tempfile().unwrap());
    let mut sent = from.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(sent.meta, built.meta);
    tokio::io::copy(&mut sent.snapshot, &mut received).await.unwrap();
    to.install_snapshot(&sent.meta, received).await.unwrap();
    assert_eq!(to.reader().keys().unwrap(), ["a", "b"]);
    assert_eq!(to.reader().get("a").unwrap().unwrap(), "one");
    assert_eq!(to.applied().unwrap().0, Some(log_id(1, 0, 1)));
    assert_eq!(to.get_current_snapshot().await.unwrap().unwrap().meta, built.meta);
}

#[tokio::test]
async fn snapshot_carries_the_ids_of_removed_replicas() {
    let (one, two) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (_log, mut from) = open(one.path(), Medium::Disk).unwrap();
    let entry = |index, voters: [u64; 2]| membership_ent::<TypeConfig>(1, 0, index, vec![voters.into()]);
    apply(&mut from, [entry(0, [0, 1]), entry(1, [0, 7]), entry(2, [0, 2])]).await;
    let built = from.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let (_log, mut to) = open(two.path(), Medium::Disk).unwrap();
    to.install_snapshot(&built.meta, built.snapshot).await.unwrap();
    assert_eq!(to.reader().used_ids().unwrap(), BTreeSet::from([0, 1, 2, 7]));
}

/// The log is purged up to a snapshot, so the state must survive a crash that far.
#[tokio::test]
async fn state_is_durable_up_to_the_snapshot() {
    let (running, crashed) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (_log, mut state) = open(running.path(), Medium::Disk).unwrap();
    apply(&mut state, [put(0, "a", "one"), put(1, "b", "two")]).await;
    let built = state.get_snapshot_builder().await.build_snapshot().await.unwrap();
    apply(&mut state, [put(2, "c", "three")]).await;
    // Copying the open database simulates a crash at this point.
    std::fs::copy(running.path().join("state.redb"), crashed.path().join("state.redb")).unwrap();
    let (_log, state) = open(crashed.path(), Medium::Disk).unwrap();
    assert!(state.applied().unwrap().0 >= built.meta.last_log_id);
    assert_eq!(state.reader().get("b").unwrap().unwrap(), "two");
}

/// Until the installation finishes, the log is the replica's only copy of the entries that a purge covers.
#[tokio::test]
async fn replica_restarts_after_a_crash_during_snapshot_installation() {
    let (running, crashed) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (mut log, mut state) = open(running.path(), Medium::Disk).unwrap();
    let entries: Vec<Entry> = (0..=10).map(|index| put(index, "k", "v")).collect();
    log.blocking_append(entries.clone()).await.unwrap();
    apply(&mut state, entries).await;
    log.save_committed(Some(log_id(1, 0, 10))).await.unwrap();
    log.purge(log_id(1, 0, 50)).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 0, 50)));
    // The vote is queued after the purge, so the writer has seen the purge once this returns.
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    for file in ["log.redb", "state.redb"] {
        std::fs::copy(running.path().join(file), crashed.path().join(file)).unwrap();
    }
    let (mut log, mut state) = open(crashed.path(), Medium::Disk).unwrap();
    StorageHelper::new(&mut log, &mut state).with_id(0).get_initial_state().await.unwrap();
    assert_eq!(state.applied().unwrap().0, Some(log_id(1, 0, 10)));
}

/// Writes entry 0, purges up to 50 for a snapshot that is not installed yet, and starts to append entry 51.
async fn append_after_pending_snapshot(log: &mut LogStore) -> JoinHandle<Result<(), StorageError>> {
    log.blocking_append([put(0, "k", "v")]).await.unwrap();
    log.purge(log_id(1, 0, 50)).await.unwrap();
    let mut behind = log.clone();
    let appended = tokio::spawn(async move { behind.blocking_append([put(51, "b", "two")]).await });
    tokio::task::yield_now().await;
    let voted = timeout(Duration::from_millis(100), log.save_vote(&Vote::new(3, 1))).await;
    assert!(voted.is_err(), "the vote overtook the append");
    assert!(!appended.is_finished(), "the append left a gap in the log");
    appended
}

#[tokio::test]
async fn entries_after_a_snapshot_are_written_once_it_is_installed() {
    let (one, two) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (_log, mut ahead) = open(one.path(), Medium::Disk).unwrap();
    apply(&mut ahead, [put(50, "a", "one")]).await;
    let snapshot = ahead.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let (mut log, mut state) = open(two.path(), Medium::Disk).unwrap();
    let appended = append_after_pending_snapshot(&mut log).await;
    state.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    timeout(TIMEOUT, appended).await.unwrap().unwrap().unwrap();
    drop((log, state));
    let (mut log, _state) = open(two.path(), Medium::Disk).unwrap();
    let known = log.get_log_state().await.unwrap();
    let expected = (Some(log_id(1, 0, 50)), Some(log_id(1, 0, 51)));
    assert_eq!((known.last_purged_log_id, known.last_log_id), expected);
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), [put(51, "b", "two")]);
}

/// openraft waits for the append, so it must get an error instead of hanging.
#[tokio::test]
async fn entries_after_a_snapshot_fail_if_the_state_machine_closes() {
    let directory = TempDir::new().unwrap();
    let (mut log, state) = open(directory.path(), Medium::Disk).unwrap();
    let appended = append_after_pending_snapshot(&mut log).await;
    drop(state);
    timeout(TIMEOUT, appended).await.unwrap().unwrap().unwrap_err();
}

/// Builds the snapshot of a replica in `directory` that has applied entry `index`.
async fn newer_snapshot(directory: &TempDir, index: u64) -> Snapshot {
    let (_log, mut ahead) = open(directory.path(), Medium::Disk).unwrap();
    apply(&mut ahead, [put(index, "a", "newer")]).await;
    ahead.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn building_a_snapshot_does_not_replace_a_newer_installed_one() {
    let (one, two) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let newer = newer_snapshot(&one, 3000).await;
    let (_log, mut state) = open(two.path(), Medium::Disk).unwrap();
    let large = |index| {
        let payload = Write::Put { key: format!("key-{index}"), value: vec![7; 1000].into() };
        Entry { log_id: log_id(1, 0, index), payload: EntryPayload::Normal(payload) }
    };
    apply(&mut state, (0..3000).map(large).collect::<Vec<_>>()).await;
    let mut builder = state.get_snapshot_builder().await;
    let (built, installed) =
        tokio::join!(builder.build_snapshot(), state.install_snapshot(&newer.meta, newer.snapshot));
    installed.unwrap();
    built.unwrap();
    let current = state.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id, newer.meta.last_log_id, "the older snapshot replaced it");
    let (_, mut reader) = SnapshotReader::new(current.snapshot.into_std().await).unwrap();
    assert_eq!(reader.pair().unwrap(), Some(("a".to_owned(), b"newer".to_vec())));
    assert_eq!(reader.pair().unwrap(), None);
}

/// A successor process waits for the database to close, and a large snapshot could outlast its timeout.
#[tokio::test]
async fn shutdown_cancels_snapshot_work() {
    let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let newer = newer_snapshot(&other, 5).await;
    let (log, mut state) = open(directory.path(), Medium::Disk).unwrap();
    apply(&mut state, [put(0, "a", "one")]).await;
    let mut builder = state.get_snapshot_builder().await;
    state.ending().begin();
    builder.build_snapshot().await.unwrap_err();
    state.install_snapshot(&newer.meta, newer.snapshot).await.unwrap_err();
    drop((log, state, builder));
    let (_log, mut state) = open(directory.path(), Medium::Disk).unwrap();
    assert_eq!(state.reader().get("a").unwrap().unwrap(), "one");
    assert!(state.get_current_snapshot().await.unwrap().is_none());
}

/// The log has been purged, so the snapshot must be rebuilt from the state.
#[tokio::test]
async fn damaged_snapshot_is_rebuilt() {
    let (one, two) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let file = one.path().join("snapshot");
    let (mut log, mut state) = open(one.path(), Medium::Disk).unwrap();
    let entries = [put(0, "a", "one"), put(1, "b", "two")];
    log.blocking_append(entries.clone()).await.unwrap();
    apply(&mut state, entries).await;
    state.get_snapshot_builder().await.build_snapshot().await.unwrap();
    log.purge(log_id(1, 0, 1)).await.unwrap();
    drop((log, state));
    let whole = fs::read(&file).unwrap();
    for at in [0, whole.len() / 2, whole.len() - 1] {
        let mut damaged = whole.clone();
        damaged[at] ^= 0xa5;
        fs::write(&file, damaged).unwrap();
        let (mut log, mut state) = open(one.path(), Medium::Disk).unwrap();
        let begun = StorageHelper::new(&mut log, &mut state).with_id(0).get_initial_state().await.unwrap();
        assert_eq!(begun.snapshot_meta.last_log_id, Some(log_id(1, 0, 1)));
    }
    fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    let (_log, mut state) = open(one.path(), Medium::Disk).unwrap();
    let sent = state.get_current_snapshot().await.unwrap().unwrap();
    let (_log, mut peer) = open(two.path(), Medium::Disk).unwrap();
    peer.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();
    assert_eq!(peer.reader().keys().unwrap(), ["a", "b"]);
    assert_eq!(state.get_current_snapshot().await.unwrap().unwrap().meta, sent.meta, "it is built once");
}

#[tokio::test]
async fn installing_a_corrupt_snapshot_changes_nothing() {
    use std::io::{Seek, SeekFrom, Write};
    let directory = TempDir::new().unwrap();
    let (_log, mut state) = open(directory.path(), Medium::Disk).unwrap();
    apply(&mut state, [put(0, "a", "one")]).await;
    let built = state.get_snapshot_builder().await.build_snapshot().await.unwrap();
    apply(&mut state, [put(1, "b", "two")]).await;
    let len = built.snapshot.metadata().await.unwrap().len();
    for at in [0, 8, len / 2, len - 1] {
        let mut broken = tempfile::tempfile().unwrap();
        let mut whole = std::fs::File::open(directory.path().join("snapshot")).unwrap();
        std::io::copy(&mut whole, &mut broken).unwrap();
        broken.seek(SeekFrom::Start(at)).unwrap();
        broken.write_all(&[0xa5]).unwrap();
        let broken = tokio::fs::File::from_std(broken);
        state.install_snapshot(&built.meta, broken).await.unwrap_err();
        assert_eq!(state.reader().keys().unwrap(), ["a", "b"]);
    }
}

#[test]
fn directory_belongs_to_one_replica_of_one_cluster() {
    let directory = TempDir::new().unwrap();
    drop(open(directory.path(), Medium::Disk).unwrap());
    for _ in 0..2 {
        claim(directory.path(), "orders", ReplicaId(3)).unwrap();
    }
    for (cluster, replica) in [("trial", 3), ("orders", 2)] {
        let refused = claim(directory.path(), cluster, ReplicaId(replica)).unwrap_err().to_string();
        assert!(refused.contains("has the data of replica 3 of the cluster orders"), "{refused}");
    }
}

/// Starting with fresh files would let it vote twice in one term.
#[test]
fn missing_log_or_state_is_an_error() {
    for lost in [LOG, STATE] {
        let directory = TempDir::new().unwrap();
        assert!(!is_claimed(directory.path(), "orders", ReplicaId(3)).unwrap(), "a first start");
        drop(open(directory.path(), Medium::Disk).unwrap());
        claim(directory.path(), "orders", ReplicaId(3)).unwrap();
        assert!(is_claimed(directory.path(), "orders", ReplicaId(3)).unwrap());
        fs::remove_file(directory.path().join(lost)).unwrap();
        let refused = is_claimed(directory.path(), "orders", ReplicaId(3)).unwrap_err().to_string();
        assert!(refused.contains(LOST_DATA_REMEDY), "{refused}");
    }
}

#[test]
fn damaged_owner_file_gets_a_short_printable_error() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("owner"), "\x1b[2J".repeat(1_000_000)).unwrap();
    let error = is_claimed(directory.path(), "orders", ReplicaId(3)).unwrap_err().to_string();
    assert!(error.len() < 2000, "{} bytes", error.len());
    assert!(!error.contains(char::is_control), "{error:?}");
}

#[test]
fn database_with_damaged_pages_gets_an_error_that_names_it() {
    for name in [LOG, STATE] {
        let directory = TempDir::new().unwrap();
        drop(open(directory.path(), Medium::Disk).unwrap());
        let path = directory.path().join(name);
        let mut bytes = fs::read(&path).unwrap();
        // Keep the header page, which redb does validate.
        bytes[4096..].fill(0xa5);
        fs::write(&path, bytes).unwrap();
        let error = open(directory.path(), Medium::Disk).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(LOST_DATA_REMEDY), "{error}");
    }
}

#[test]
fn an_open_database_counts_as_in_use_until_it_is_closed() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let database = super::disk::Database::open(directory, LOG, Medium::Disk).unwrap();
    assert!(!super::is_unused(directory).unwrap());
    let _reading = database.begin_read().unwrap();
    drop(database);
    assert!(super::is_unused(directory).unwrap());

    let tool = redb::Database::open(directory.join(LOG)).unwrap();
    assert!(super::Replacement::lock(directory).is_err());
    drop(tool);
    assert!(super::Replacement::lock(directory).is_ok());
}
