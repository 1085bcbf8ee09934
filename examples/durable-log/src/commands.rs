//! What a line of input does.
//!
//! | Line | Effect |
//! |---|---|
//! | `/promote ID` | Makes a learner a voter, if it has caught up |
//! | `/remove ID` | Removes a voter or a learner |
//! | `/snapshot` | Replaces this node's log with a snapshot |
//! | `/reload` | Reads this node's configuration and keys again |
//! | any other | Is appended to the list |

use std::time::Duration;

use openraft::ChangeMembers;
use replink_tokio::{Bytes, Received};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::history::{check_stamp, stamp};
use crate::network::load_config;
use crate::{CONFIG_FILE, Node, Raft, Result};

/// How long a command may take. A leader without a majority would wait forever.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Executes a line of this node's input, and returns the outcome as text.
pub(crate) async fn execute(node: &Node, line: &str) -> String {
    match line {
        "/snapshot" => outcome("snapshot", take_snapshot(&node.raft)).await,
        "/reload" => outcome("reload", async { reload(node) }).await,
        _ => outcome("write", send_to_leader(node, line)).await,
    }
}

/// Answers the application's only requests, which are lines that followers forward to the leader.
pub(crate) async fn answer_followers(node: Node, mut others: mpsc::Receiver<Received>) {
    while let Some(received) = others.recv().await {
        let Received::Request(line, responder) = received else { continue };
        let node = node.clone();
        tokio::spawn(async move {
            let text = outcome("write", propose(&node, &String::from_utf8_lossy(&line))).await;
            let reply = stamp(node.history.get(), &text);
            // If the reply is lost, the follower reports that the write is not confirmed.
            let _ = responder.reply(&Bytes::from(reply)).await;
        });
    }
}

async fn outcome(name: &str, command: impl Future<Output = Result<String>>) -> String {
    let result = timeout(COMMAND_TIMEOUT, command).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.unwrap_or_else(|error| format!("the {name} is not confirmed: {error}"))
}

fn reload(node: &Node) -> Result<String> {
    node.cluster.reload(load_config(CONFIG_FILE)?)?;
    Ok("the reload is done".to_owned())
}

async fn take_snapshot(raft: &Raft) -> Result<String> {
    let applied = raft.metrics().borrow().last_applied.ok_or("the log is empty")?;
    raft.trigger().snapshot().await?;
    raft.wait(None).metrics(|metrics| metrics.snapshot >= Some(applied), "the snapshot").await?;
    raft.trigger().purge_log(applied.index).await?;
    raft.wait(None).metrics(|metrics| metrics.purged >= Some(applied), "the purge").await?;
    Ok("the snapshot is done".to_owned())
}

async fn send_to_leader(node: &Node, line: &str) -> Result<String> {
    let metrics =
        node.raft.wait(None).metrics(|metrics| metrics.current_leader.is_some(), "a leader").await?;
    let Some(leader) = metrics.current_leader.filter(|&leader| leader != metrics.id) else {
        return propose(node, line).await;
    };
    let leader =
        metrics.membership_config.membership().get_node(&leader).ok_or("the leader is not known yet")?;
    node.cluster.may_serve()?;
    let reply = node.cluster.request(leader.slot, &Bytes::from(line.to_owned())).await?;
    // A leftover leader can hold the link of the real one. What it acknowledges is not in this list.
    Ok(check_stamp(node.history.get(), &String::from_utf8_lossy(&reply))?.to_owned())
}

/// Writes a line or a membership to the log, which fails unless this node leads.
async fn propose(node: &Node, line: &str) -> Result<String> {
    let Node { raft, group, cluster, history } = node;
    // Until then, a leftover could overwrite what this node acknowledges.
    history.established().await?;
    cluster.may_serve()?;
    if line.starts_with('/') {
        change_membership(raft, line).await?;
        return Ok("the write is committed as a membership".to_owned());
    }
    let line = line.to_owned();
    // An entry that cannot be sent would block the log.
    group.check_entry(raft, &line)?;
    let written = raft.client_write(line).await?;
    Ok(format!("the write is committed as line {}", written.data))
}

async fn change_membership(raft: &Raft, command: &str) -> Result {
    let metrics = raft.metrics().borrow().clone();
    let change = match command.split_once(' ') {
        Some(("/promote", id)) => {
            let id = id.parse()?;
            let stored = metrics.replication.and_then(|nodes| *nodes.get(&id)?);
            if stored < *metrics.membership_config.log_id() {
                return Err(format!("node {id} has not joined, or has not caught up").into());
            }
            ChangeMembers::AddVoterIds([id].into())
        }
        Some(("/remove", id)) => {
            let id = id.parse()?;
            if metrics.membership_config.membership().get_node(&id).is_none() {
                return Err(format!("node {id} is not a member").into());
            }
            if metrics.membership_config.voter_ids().any(|voter| voter == id) {
                ChangeMembers::RemoveVoters([id].into())
            } else {
                ChangeMembers::RemoveNodes([id].into())
            }
        }
        _ => return Err("the commands are /promote ID, /remove ID, /snapshot and /reload".into()),
    };
    raft.change_membership(change, false).await?;
    Ok(())
}
