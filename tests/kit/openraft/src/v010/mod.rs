//! openraft 0.10.

mod storage;

use openraft_010::async_runtime::WatchReceiver;
use openraft_010::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft_010::{Config, RaftMetrics, ReadPolicy, TokioRuntime};
use openraft_rt::deterministic_rng::DeterministicRng;
use replink_openraft_010::{Directory, Group, Replica};

use crate::disk::{self, Machine};

/// Draws openraft's election timeouts from the seed.
pub type Runtime = DeterministicRng<TokioRuntime>;

openraft_010::declare_raft_types!(pub Types: D = String, R = usize, NodeId = u128, Node = Replica, AsyncRuntime = Runtime);

pub type Disk = disk::Disk<Types>;
pub type Raft = openraft_010::Raft<Types, Machine<Types>>;
pub type Vote = VoteOf<Types>;
pub type LogId = LogIdOf<Types>;
pub type SnapshotMeta = SnapshotMetaOf<Types>;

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
        enable_pre_vote: Some(true),
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    }
}

/// Returns the settings for a test in which a follower's log goes back. A debug build of openraft would
/// panic.
pub fn reverting_config() -> Config {
    Config { allow_log_reversion: Some(true), ..raft_config() }
}

/// Returns the settings with each kind of election that this version has.
pub fn election_configs() -> Vec<Config> {
    vec![raft_config(), Config { enable_pre_vote: Some(false), ..raft_config() }]
}

pub fn metrics(raft: &Raft) -> RaftMetrics<Types> {
    raft.metrics().borrow_watched().clone()
}

/// Returns whether `raft` is a leader that has committed an entry. Only then does it accept writes and
/// changes of membership.
pub fn leads(raft: &Raft) -> bool {
    let metrics = metrics(raft);
    raft.is_leader()
        && metrics.last_quorum_acked.is_some()
        && metrics.last_applied.is_some_and(|last| last.leader_id == metrics.vote.leader_id)
}

/// Returns whether a read from the state machine is now linearizable.
pub async fn may_read(raft: &Raft) -> bool {
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
}

/// Makes the leader `raft` give way to `successor`.
pub async fn give_way(raft: &Raft, successor: u128) {
    raft.trigger().transfer_leader(successor).await.unwrap();
}
