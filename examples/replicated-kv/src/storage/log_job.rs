//! The writes that the log passes to its writer thread.

use std::io;

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use crate::types::data::{LogId, TypeConfig, Vote};

/// A write to the log.
pub(super) enum Job {
    /// Appends entries.
    Append { entries: Vec<(u64, Vec<u8>)>, flushed: IOFlushed<TypeConfig> },
    /// Saves the vote.
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    /// Deletes the entries from index `since` on.
    Truncate { since: u64, done: oneshot::Sender<io::Result<()>> },
    /// Deletes the entries up to and including `upto`, once the state machine is durable that far.
    Purge { upto: LogId },
}

impl Job {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|(_, bytes)| bytes.len()).sum(),
            _ => 0,
        }
    }
}
