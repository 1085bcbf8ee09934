//! A list of lines, replicated with openraft. Every node appends the lines of its input, and prints the list.
//!
//! The storage is in memory, so a node that has stopped must not return under the same ID.
#![allow(clippy::print_stdout, reason = "this is a program, not a library")]

mod network;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use replink_openraft::{Group, Replica};
use replink_tokio::transport::config::Address;
use replink_tokio::{Bytes, Cluster, Config, Join};

use crate::storage::{Log, Machine};

const USAGE: &str = "usage: raft-log ID [OWN_ADDRESS MEMBER_ADDRESS]";

openraft::declare_raft_types!(pub(crate) Types: D = String, R = usize, NodeId = u64, Node = Replica);

type Raft = openraft::Raft<Types, Machine>;
type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (id, config, join) = match &*arguments {
        [id] => (id, Config::load("cluster.toml")?, None),
        [id, own, member] => {
            let join = Join::new(own.parse::<Address>()?, member.parse::<Address>()?);
            (id, Config::loader().optional_nodes().load("cluster.toml")?, Some(join))
        }
        _ => return Err(USAGE.into()),
    };
    let founders: Option<BTreeMap<u64, Replica>> =
        join.is_none().then(|| config.nodes.iter().map(|node| (node.id.0.into(), node.into())).collect());
    let (raft, cluster) = network::start(id.parse().map_err(|_| USAGE)?, config, join).await?;
    if let Some(founders) = founders {
        match raft.initialize(founders).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {} // Another founder was first.
            Err(error) => return Err(error.into()),
        }
    }

    let (lines, mut input) = tokio::sync::mpsc::channel(100);
    std::thread::spawn(move || {
        std::io::stdin().lines().try_for_each(|line| lines.blocking_send(line.ok()?).ok())
    });
    while let Some(line) = input.recv().await {
        match write(&raft, &cluster, line.into()).await {
            Ok(outcome) => println!("{}", String::from_utf8_lossy(&outcome)),
            Err(error) => println!("the write is not confirmed: {error}"),
        }
    }
    Ok(raft.shutdown().await?)
}

/// Creates a node with empty storage, which prints each line that it applies.
async fn new_raft(id: u64, network: Group) -> Result<Raft> {
    let machine = Machine::default();
    let (mut lines, mut printed) = (machine.lines.subscribe(), 0);
    tokio::spawn(async move {
        while lines.changed().await.is_ok() {
            for line in &lines.borrow_and_update()[printed..] {
                println!("line {printed}: {}", line.escape_debug());
                printed += 1;
            }
        }
    });
    let config = openraft::Config {
        heartbeat_interval: 250,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        enable_pre_vote: Some(true),
        ..openraft::Config::default()
    };
    Ok(Raft::new(id, Arc::new(config), network, Log::default(), machine).await?)
}

/// Waits for a leader, and has it write `line`. Returns the outcome as text.
async fn write(raft: &Raft, cluster: &Cluster, line: Bytes) -> Result<Bytes> {
    let metrics = raft.server_metrics().wait_until(|metrics| metrics.current_leader.is_some()).await?;
    let leader = metrics.current_leader.filter(|&leader| leader != metrics.id);
    match leader.and_then(|leader| metrics.membership_config.get_node(&leader)) {
        Some(leader) => Ok(cluster.request(leader.slot, &line).await?),
        None => Ok(write_as_leader(raft.clone(), line).await),
    }
}

async fn write_as_leader(raft: Raft, line: Bytes) -> Bytes {
    // A new leader refuses writes until a quorum has answered it.
    let _ = raft
        .wait(Some(Duration::from_secs(1)))
        .metrics(|metrics| metrics.last_quorum_acked.is_some(), "a quorum")
        .await;
    match raft.client_write(String::from_utf8_lossy(&line).replace('\n', " ")).await {
        Ok(written) => format!("the write is committed as line {}", written.data).into(),
        Err(error) => format!("the write is not confirmed: {error}").into(),
    }
}
