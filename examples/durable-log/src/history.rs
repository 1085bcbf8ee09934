//! [`History`]: keeps out a process that is left over from before a restore or a new founding.
//!
//! Such a leftover has the cluster's name and key, but another log. If it has seen more elections, Raft lets
//! it overwrite this one. So each log gets a random identity, its *history*, and the adapter refuses the RPCs
//! of any other.
//!
//! The history is the first line of the list that starts with `/history `. It therefore travels in entries,
//! snapshots and backups as any line does. No client can append such a line, because it would be a command. A
//! restore replaces it.

use std::time::Duration;

use replink_openraft_09::Network;
use replink_tokio::HistoryId;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::{Raft, Result};

const PREFIX: &str = "/history ";

/// How often a node without a history checks whether it leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The history in this node's list. Clones share it.
#[derive(Clone)]
pub(crate) struct History {
    network: Network,
    applied: watch::Sender<Option<HistoryId>>,
}

impl History {
    pub(crate) fn new(network: Network) -> Self {
        Self { network, applied: watch::Sender::default() }
    }

    pub(crate) fn get(&self) -> Option<HistoryId> {
        *self.applied.borrow()
    }

    /// Looks for the history in lines that the state machine has loaded or applied.
    pub(crate) fn find_in(&self, lines: &[String]) {
        // Two leaders may each have proposed one. Only the first counts, so that the nodes never change
        // theirs.
        if self.get().is_none()
            && let Some(history) = lines.iter().find_map(|line| parse(line))
        {
            self.network.set_history(Some(history));
            self.applied.send_replace(Some(history));
        }
    }

    /// Runs until the list has a history. Proposes `fresh` if this node leads before then.
    pub(crate) async fn establish(self, raft: Raft, fresh: HistoryId) {
        while self.get().is_none() {
            // This succeeds only on a leader that has applied the entries of its predecessors.
            if raft.ensure_linearizable().await.is_ok() && self.get().is_none() {
                // If the write fails, this node or the next leader tries again.
                let _ = raft.client_write(format!("{PREFIX}{fresh}")).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until the list has a history.
    pub(crate) async fn established(&self) -> Result {
        self.applied.subscribe().wait_for(Option::is_some).await?;
        Ok(())
    }
}

/// Puts the leader's history before its reply to a follower. The adapter checks only its own RPCs.
pub(crate) fn stamp(own: Option<HistoryId>, text: &str) -> String {
    own.map_or_else(|| text.to_owned(), |history| format!("{PREFIX}{history}\n{text}"))
}

/// Returns the text of a [stamped](stamp) reply, unless it comes from another history.
pub(crate) fn check_stamp(own: Option<HistoryId>, reply: &str) -> Result<&str> {
    let Some((first, text)) = reply.split_once('\n') else { return Ok(reply) };
    let Some(theirs) = parse(first) else { return Ok(reply) };
    if own.is_some_and(|own| own != theirs) {
        return Err(
            format!("the leader has the other history {theirs}; stop whichever node is left over").into()
        );
    }
    Ok(text)
}

fn parse(line: &str) -> Option<HistoryId> {
    line.strip_prefix(PREFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_refused_only_if_both_nodes_have_a_history_and_differ() {
        let [first, second] = [1, 2].map(HistoryId::new);
        assert!(check_stamp(first, &stamp(second, "done")).is_err());
        for (follower, leader) in [(first, first), (first, None), (None, first)] {
            assert_eq!(check_stamp(follower, &stamp(leader, "done")).ok(), Some("done"));
        }
    }
}
