//! The primary's replication state, shared between its sending thread and its shards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replink_transport::frame::ReplicaId;
use serde_json::json;

use super::parent::report;

/// How long the primary waits for all backups to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(50);

/// The interval between progress reports.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for the `Down` event that explains a failed send.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks what each backup was sent and verifies its acknowledgements.
#[derive(Default)]
pub(super) struct Replication {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    backups: BTreeMap<ReplicaId, Backup>,
    failure: Option<String>,
}

/// The progress of one backup.
#[derive(Default)]
struct Backup {
    /// The hash and length of each unacknowledged chunk, oldest first.
    unacknowledged: VecDeque<([u8; 32], u64)>,
    bytes: u64,
    /// The number of `Drained` events on this backup's link.
    drained: u64,
}

impl Replication {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits up to `timeout` for `done` and returns its final value. Fails as soon as the replication has
    /// failed.
    fn wait(&self, timeout: Duration, done: impl Fn(&State) -> bool) -> Result<bool, String> {
        let (state, _) = self
            .changed
            .wait_timeout_while(self.lock(), timeout, |state| state.failure.is_none() && !done(state))
            .unwrap_or_else(PoisonError::into_inner);
        match &state.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(done(&state)),
        }
    }

    /// Fails the replication. Only the first message is kept, because later failures are its consequences.
    pub(super) fn fail(&self, message: String) {
        self.lock().failure.get_or_insert(message);
        self.changed.notify_all();
    }

    /// Returns the failure, if there is one.
    pub(super) fn check(&self) -> Result<(), String> {
        self.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Waits briefly for a shard to report a failure and returns it, or `message` if none does.
    pub(super) fn wait_for_failure(&self, message: &str) -> Result<(), String> {
        self.wait(FAILURE_TIMEOUT, |_| false)?;
        Err(message.to_owned())
    }

    /// Records that the link to `backup` is up.
    pub(super) fn up(&self, backup: ReplicaId) {
        self.lock().backups.entry(backup).or_default();
        self.changed.notify_all();
    }

    /// Waits until `backups` backups are connected, and returns their IDs.
    pub(super) fn wait_for(&self, backups: usize) -> Result<Vec<ReplicaId>, String> {
        let all = self.wait(CONNECT_TIMEOUT, |state| state.backups.len() == backups)?;
        let up: Vec<_> = self.lock().backups.keys().copied().collect();
        if all { Ok(up) } else { Err(format!("only {} of {backups} backups came up in time", up.len())) }
    }

    /// Records a chunk that is about to be sent to every backup.
    pub(super) fn expect(&self, hash: [u8; 32], len: u64) {
        for backup in self.lock().backups.values_mut() {
            backup.unacknowledged.push_back((hash, len));
        }
    }

    /// Returns the number of times that the send queue to `backup` has drained.
    pub(super) fn drain_count(&self, backup: ReplicaId) -> u64 {
        self.lock().backups.get(&backup).map_or(0, |backup| backup.drained)
    }

    /// Waits until [`Self::drain_count`] exceeds `before`.
    pub(super) fn wait_until_drained(&self, backup: ReplicaId, before: u64) -> Result<(), String> {
        let drained = |state: &State| state.backups.get(&backup).is_none_or(|it| it.drained > before);
        // There is no deadline here: the parent process detects a stall and kills this one.
        while !self.wait(PROGRESS_INTERVAL, drained)? {
            self.report_progress();
        }
        Ok(())
    }

    /// Records that the send queue to `backup` has drained.
    pub(super) fn record_drain(&self, backup: ReplicaId) {
        if let Some(backup) = self.lock().backups.get_mut(&backup) {
            backup.drained += 1;
        }
        self.changed.notify_all();
    }

    /// Checks an acknowledgement against the oldest unacknowledged chunk of `peer`.
    pub(super) fn acknowledge(&self, peer: ReplicaId, hash: &[u8]) {
        let mut state = self.lock();
        let Some(backup) = state.backups.get_mut(&peer) else { return };
        match backup.unacknowledged.pop_front() {
            Some((expected, len)) if expected == hash => backup.bytes += len,
            _ => {
                drop(state);
                self.fail(format!("replica {peer} acknowledged something that was not sent"));
            }
        }
    }

    /// Reports progress until every backup has acknowledged `size` bytes.
    pub(super) fn wait_until_acknowledged(&self, size: u64) -> Result<(), String> {
        while self.report_progress() < size {
            self.wait(PROGRESS_INTERVAL, |state| slowest(state) == size)?;
        }
        self.check()
    }

    /// Reports and returns the number of bytes that the slowest backup has acknowledged.
    pub(super) fn report_progress(&self) -> u64 {
        let acknowledged = slowest(&self.lock());
        report(&json!({"event": "progress", "acknowledged": acknowledged}));
        acknowledged
    }
}

fn slowest(state: &State) -> u64 {
    state.backups.values().map(|backup| backup.bytes).min().unwrap_or(0)
}
