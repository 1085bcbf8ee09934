//! The adapter with real `Raft`s and real nodes, on turmoil's network and clock. Only `real_sockets` runs outside turmoil.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "this is a test")]

mod calls;
mod empty_log;
mod entries;
mod groups;
mod history;
mod joins;
mod logs;
mod node;
mod other_history;
#[cfg(target_os = "linux")]
mod real_sockets;
mod recovery;
mod seeds;
#[path = "../../../../examples/raft-log/src/storage.rs"]
mod storage;

use openraft::TokioRuntime;
use openraft_rt::deterministic_rng::DeterministicRng;

/// Draws openraft's election timeouts from the seed.
type Runtime = DeterministicRng<TokioRuntime>;

openraft::declare_raft_types!(
    pub(crate) Types: D = String, R = usize, NodeId = u128, Node = replink_openraft::Replica, AsyncRuntime = Runtime
);
