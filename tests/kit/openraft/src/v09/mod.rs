//! openraft 0.9.

mod file;
mod runtime;
mod storage;

pub use file::File;
use openraft_09::{Config, RaftMetrics};
use replink_openraft_09::{Directory, Group, Replica};
pub use runtime::Runtime;
pub use storage::StoredTypes;
// This version has no setting for leader restore, or for a log that goes back.
pub use raft_config as reverting_config;

use crate::disk;

openraft_09::declare_raft_types!(
    pub Types: D = String, R = usize, NodeId = u128, Node = Replica, SnapshotData = File, AsyncRuntime = Runtime
);

pub type Disk = disk::Disk<Types>;
pub type Raft = openraft_09::Raft<Types>;
pub type Vote = openraft_09::Vote<u128>;
pub type LogId = openraft_09::LogId<u128>;
pub type SnapshotMeta = openraft_09::SnapshotMeta<u128, Replica>;

impl Disk {
    /// Starts a `Raft` on this disk, and serves it.
    pub async fn start(&self, id: u128, config: Config, group: &Group<impl Directory<Types>>) -> Raft {
        let raft =
            Raft::new(id, config.into(), group.clone(), self.clone(), self.machine.clone()).await.unwrap();
        group.serve(&raft);
        raft
    }
}

pub fn raft_config() -> Config {
    Config {
        heartbeat_interval: 200,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    }
}

/// Returns the settings with each kind of election that this version has.
pub fn election_configs() -> Vec<Config> {
    vec![raft_config()]
}

pub fn metrics(raft: &Raft) -> RaftMetrics<u128, Replica> {
    raft.metrics().borrow().clone()
}

/// Returns whether `raft` is a leader that has committed an entry.
pub fn leads(raft: &Raft) -> bool {
    let metrics = metrics(raft);
    metrics.state.is_leader()
        && metrics.last_applied.is_some_and(|last| last.leader_id == metrics.vote.leader_id)
}

/// Returns whether a read from the state machine is now linearizable.
pub async fn may_read(raft: &Raft) -> bool {
    raft.ensure_linearizable().await.is_ok()
}

/// Makes the idle leader `raft` fall silent until another node has campaigned. It cannot choose its
/// successor.
#[expect(clippy::unused_async, reason = "it is async on 0.10")]
pub async fn give_way(raft: &Raft, _successor: u128) {
    raft.runtime_config().heartbeat(false);
    let raft = raft.clone();
    tokio::spawn(async move {
        let _ = raft.metrics().wait_for(|metrics| !metrics.state.is_leader()).await;
        raft.runtime_config().heartbeat(true);
    });
}
