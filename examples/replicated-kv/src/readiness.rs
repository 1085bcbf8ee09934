//! Decides whether this replica may serve clients. `/readyz` and the `/kv` routes both ask
//! [`Readiness::may_serve`].
//!
//! Once a replica is ready, an operator backs it up or takes down the next one. So it is not ready until it
//! has the data and votes, although it could forward requests before that.
//!
//! Only the leader knows how much data there is. The replica keeps asking it for a *read index*, which covers
//! every write that was acknowledged before the question. The replica has the data while it has applied a
//! recent one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::LogIdOptionExt;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use replink_tokio::NotServing;
use replink_transport::node::Handle;
use thiserror::Error;
use tokio::time::{Instant, sleep, sleep_until};

use crate::storage::PendingIo;
use crate::store::Store;
use crate::types::{Raft, RaftMetrics, TypeConfig};

/// How long one read, write or sync may take before the disk counts as stalled.
const DISK_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a read index counts after its request. An election must not take every replica out of a load
/// balancer.
const READ_INDEX_LIFETIME: Duration = Duration::from_secs(10);

/// How often the replica requests a read index.
const READ_INDEX_INTERVAL: Duration = Duration::from_secs(1);

/// How long a request waits for the replica to become able to serve, for example right after the first start.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a waiting request checks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Why a replica may not serve.
#[derive(Error, Debug)]
pub(crate) enum Unavailable {
    #[error(transparent)]
    Membership(#[from] NotServing),
    #[error("this replica has started with an empty log and is on probation; its log says what it waits for")]
    Probation,
    #[error("this replica's disk has been stalled for {0:.0?}; repair or replace it")]
    DiskStalled(Duration),
    #[error("this replica is not a voter: it is still joining, or has been removed; use another replica")]
    NotVoter,
    #[error(
        "no leader has answered this replica in the last ten seconds; check its link with the leader, and that a \
         majority of the voters is running, linked and off probation"
    )]
    NoLeader,
    #[error("this replica is behind the leader; wait until it has caught up, or use another replica")]
    Behind,
}

/// The sources of the decision. None of them waits for the disk or for Raft's thread, which may be stalled.
pub(crate) struct Readiness {
    node: Handle,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics>,
    databases: [PendingIo; 2],
    is_on_probation: Box<dyn Fn() -> bool + Send + Sync>,
    read_indexes: Mutex<ReadIndexes>,
}

impl Readiness {
    /// The replica is ready only while the caller also runs [`Self::follow_leader`].
    pub(crate) fn new(
        node: &Handle,
        raft: &Raft,
        databases: [PendingIo; 2],
        is_on_probation: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            node: node.clone(),
            metrics: raft.metrics(),
            databases,
            is_on_probation: Box::new(is_on_probation),
            read_indexes: Mutex::default(),
        }
    }

    /// Keeps requesting read indexes.
    pub(crate) async fn follow_leader(&self, store: &Store) -> ! {
        loop {
            let requested_at = Instant::now();
            if let Ok(index) = store.read_index().await {
                self.read_indexes().record(requested_at, index);
            }
            sleep_until(requested_at + READ_INDEX_INTERVAL).await;
        }
    }

    pub(crate) fn may_serve(&self) -> Result<(), Unavailable> {
        if (self.is_on_probation)() {
            return Err(Unavailable::Probation);
        }
        self.node.may_serve()?;
        if let Some(wait) =
            self.databases.iter().map(PendingIo::longest_wait).find(|&wait| wait > DISK_WAIT_MAX)
        {
            return Err(Unavailable::DiskStalled(wait));
        }
        if !self.is_voter() {
            return Err(Unavailable::NotVoter);
        }
        let applied = self.metrics.borrow_watched().last_applied.index();
        self.read_indexes().check(applied, Instant::now())
    }

    /// Like [`Self::may_serve`], but first waits a while for a cause that can end by itself.
    pub(crate) async fn admit_request(&self) -> Result<(), Unavailable> {
        let deadline = Instant::now() + REQUEST_WAIT_MAX;
        loop {
            match self.may_serve() {
                Err(cause) if cause.is_worth_waiting() && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// During a change, Raft needs a majority of both the old and the new voters. Only a member of both helps
    /// with each.
    fn is_voter(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let voter_sets = metrics.membership_config.membership().get_joint_config();
        !voter_sets.is_empty() && voter_sets.iter().all(|voters| voters.contains(&metrics.id))
    }

    fn read_indexes(&self) -> MutexGuard<'_, ReadIndexes> {
        self.read_indexes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Unavailable {
    fn is_worth_waiting(&self) -> bool {
        !matches!(self, Self::Membership(NotServing::Contested | NotServing::Removed))
    }
}

/// The recent read indexes, oldest first. Under heavy writes, a healthy follower may never have applied the
/// newest.
#[derive(Default)]
struct ReadIndexes(Vec<ReadIndex>);

struct ReadIndex {
    index: Option<u64>,
    expires: Instant,
}

impl ReadIndexes {
    fn record(&mut self, requested_at: Instant, index: Option<u64>) {
        self.0.retain(|read| read.expires > requested_at);
        self.0.push(ReadIndex { index, expires: requested_at + READ_INDEX_LIFETIME });
    }

    /// Fails unless a replica that has `applied` this entry has applied a read index that still counts.
    fn check(&self, applied: Option<u64>, now: Instant) -> Result<(), Unavailable> {
        let oldest = self.0.iter().find(|read| read.expires > now).ok_or(Unavailable::NoLeader)?;
        (applied >= oldest.index).ok_or(Unavailable::Behind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn replica_is_ready_from_applying_a_read_index_until_that_expires() {
        let start = Instant::now();
        let mut reads = ReadIndexes::default();
        assert_matches!(reads.check(Some(174), start), Err(Unavailable::NoLeader));
        reads.record(start, Some(1500));
        assert_matches!(reads.check(Some(1499), start), Err(Unavailable::Behind));
        assert!(reads.check(Some(1500), start + Duration::from_secs(9)).is_ok());
        assert_matches!(reads.check(Some(1500), start + READ_INDEX_LIFETIME), Err(Unavailable::NoLeader));
    }

    /// The leader commits 1,000 entries each second.
    #[test]
    fn follower_under_steady_writes_is_ready_unless_it_lags_by_the_lifetime() {
        let start = Instant::now();
        let mut reads = ReadIndexes::default();
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            reads.record(now, Some(second * 1000));
            if second >= 11 {
                assert!(reads.check(Some((second - 9) * 1000), now).is_ok());
                assert_matches!(reads.check(Some((second - 11) * 1000), now), Err(Unavailable::Behind));
            }
        }
        assert_eq!(reads.0.len(), 10);
    }
}
