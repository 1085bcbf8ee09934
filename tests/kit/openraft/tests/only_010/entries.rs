//! Entries that an encoding cannot carry, with and without `Group::check_entry`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::net::IpAddr;
use std::ops::RangeBounds;
use std::sync::Arc;

use adapter::{Encoding, EntryError, Group, Replica};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node::{
    SECOND, config, connect, founders, node_id, raft_config, run_host, run_test, simulation, until,
};
use crate::{Runtime, logs};

openraft::declare_raft_types!(
    Commands: D = Command, R = (), NodeId = u128, Node = Replica, AsyncRuntime = Runtime
);

type Raft = openraft::Raft<Commands, Store>;
type Snapshot = SnapshotOf<Commands, Cursor<Vec<u8>>>;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Command {
    /// `None` keeps the expiry, and `Some(None)` clears it.
    #[expect(clippy::option_option, reason = "CBOR cannot carry this")]
    Patch(Option<Option<u64>>),
    Rule(Rule),
    Batch(Vec<Command>),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "op")]
enum Rule {
    Allow { host: IpAddr },
    AllowAll,
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a command")
    }
}

/// Runs `test` on the leader of two nodes. Its last argument is the follower's store.
fn with_leader(encoding: Encoding, test: impl AsyncFnOnce(Raft, Group, Store) + 'static) {
    let start = async move |n: u8, store: Store| {
        let group = connect(config(2), n).await.0.encoding(encoding).group(0);
        let settings = Arc::new(openraft::Config { enable_elect: n == 0, ..raft_config() });
        let raft = Raft::new(node_id(n), settings, group.clone(), store.clone(), store).await.unwrap();
        group.serve(&raft);
        (raft, group)
    };
    let mut sim = simulation();
    let follower = Store::default();
    let served = follower.clone();
    run_host(&mut sim, 1, async move || drop(start(1, served).await));
    run_test(sim, 0, async move || {
        let (raft, group) = start(0, Store::default()).await;
        raft.initialize(founders(2)).await.unwrap();
        raft.wait(None).applied_index_at_least(Some(1), "node 0 leads").await.unwrap();
        test(raft, group, follower).await;
    });
}

#[test]
fn the_check_passes_only_the_commands_that_a_follower_applies_unchanged() {
    let commands = [
        Command::Patch(Some(None)),
        Command::Rule(Rule::Allow { host: [127, 0, 0, 1].into() }),
        Command::Rule(Rule::AllowAll),
        Command::Patch(Some(Some(1))),
    ];
    let cases =
        [(Encoding::Cbor, [false, false, true, true]), (Encoding::Postcard, [true, false, false, true])];
    for (encoding, expected) in cases {
        let commands = commands.clone();
        with_leader(encoding, async move |raft, group, follower| {
            let mut written = Vec::new();
            for (command, passes) in commands.into_iter().zip(expected) {
                let checked = group.check_entry(&raft, &command);
                if passes {
                    checked.unwrap();
                    raft.client_write(command.clone()).await.unwrap();
                    written.push(command);
                } else {
                    assert_matches!(checked, Err(EntryError::Encode(_)), "{command:?}: {checked:?}");
                }
            }
            until(|| *follower.applied.borrow() == written).await;
        });
    }
}

#[test]
fn the_check_counts_the_nesting_that_the_entry_adds() {
    // Each batch takes two of CBOR's 256 levels, so 127 of them decode alone, but not inside an entry.
    let nested = |depth| (0..depth).fold(Command::Patch(None), |inner, _| Command::Batch(vec![inner]));
    with_leader(Encoding::Cbor, async move |raft, group, _| {
        group.check_entry(&raft, &nested(126)).unwrap();
        group.check_entry(&raft, &nested(127)).unwrap_err();
    });
}

#[test]
fn an_unchecked_entry_that_would_change_is_logged_and_not_sent() {
    logs::capture();
    with_leader(Encoding::Cbor, async |raft, _, follower| {
        let sound = Command::Patch(None);
        let writes = async {
            tokio::join!(raft.client_write(sound.clone()), raft.client_write(Command::Patch(Some(None))))
        };
        tokio::select! {
            written = writes => panic!("the entry has committed: {written:?}"),
            () = sleep(2 * SECOND) => {}
        }
        assert_eq!(*follower.applied.borrow(), [sound]);
        assert_eq!(logs::count("call Group::check_entry"), 1);
    });
}

/// A log and a state machine that never restart, and never need a snapshot.
#[derive(Clone, Default)]
struct Store {
    log: watch::Sender<BTreeMap<u64, EntryOf<Commands>>>,
    applied: watch::Sender<Vec<Command>>,
}

impl RaftLogReader<Commands> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Commands>>> {
        Ok(self.log.borrow().range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Commands>>> {
        Ok(None)
    }
}

impl RaftLogStorage<Commands> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Commands>> {
        Ok(LogState::default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, _: &VoteOf<Commands>) -> io::Result<()> {
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Commands>>>(
        &mut self,
        entries: I,
        flushed: IOFlushed<Commands>,
    ) -> io::Result<()> {
        self.log.send_modify(|log| log.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))));
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, _: Option<LogIdOf<Commands>>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn purge(&mut self, _: LogIdOf<Commands>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl RaftStateMachine<Commands> for Store {
    type SnapshotData = Cursor<Vec<u8>>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Commands>>, StoredMembershipOf<Commands>)> {
        Ok(Default::default())
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Commands>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            if let EntryPayload::Normal(command) = entry.payload {
                self.applied.send_modify(|applied| applied.push(command));
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Commands>, _: Cursor<Vec<u8>>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Commands> for Store {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
