//! Decides whether this replica may serve clients. `/readyz` and the `/kv` routes both ask [`Readiness::may_serve`].
//!
//! An operator takes down the next replica once this one is ready. So a replica is not ready until it has the data and
//! votes, although it could forward requests before that.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use replink_tokio::NotServing;
use replink_transport::node::Handle;
use thiserror::Error;
use tokio::time::sleep;

use crate::leadership::live_leader;
use crate::storage::PendingIo;
use crate::types::{Raft, RaftMetrics, TypeConfig};

/// How long one read, write or sync may take before the disk counts as stalled.
const DISK_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a replica stays ready without a leader. An election must not take every replica out of a load balancer.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

/// How often the replica notes that it has a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a request waits for the replica to become able to serve, for example right after the first start.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a waiting request checks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Why a replica may not serve.
#[derive(Error, Debug)]
pub(crate) enum Unavailable {
    #[error(transparent)]
    Membership(#[from] NotServing),
    #[error(
        "this replica has started with an empty directory and is on probation; its log says what it waits for"
    )]
    Probation,
    #[error("this replica's disk has been stalled for {0:.0?}; repair or replace it")]
    DiskStalled(Duration),
    #[error("this replica is not a voter: it is still joining, or has been removed; use another replica")]
    NotVoter,
    #[error("there is no leader; a majority of the voters must be running, linked and off probation")]
    NoLeader,
}

/// The sources of the decision. None of them waits for the disk or for Raft's thread, which may be stalled.
pub(crate) struct Readiness {
    node: Handle,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics>,
    databases: [PendingIo; 2],
    is_on_probation: Box<dyn Fn() -> bool + Send + Sync>,
    /// When this replica last had a leader, or else when it started.
    led_at: Mutex<Instant>,
}

impl Readiness {
    /// Also spawns the task that notes when the replica has a leader.
    pub(crate) fn start(
        node: &Handle,
        raft: &Raft,
        databases: [PendingIo; 2],
        is_on_probation: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        let readiness = Arc::new(Self {
            node: node.clone(),
            metrics: raft.metrics(),
            databases,
            is_on_probation: Box::new(is_on_probation),
            led_at: Mutex::new(Instant::now()),
        });
        tokio::spawn(Arc::clone(&readiness).watch_leader());
        readiness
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
        if !self.has_leader() && self.led_at().elapsed() > LEADERLESS_MAX {
            return Err(Unavailable::NoLeader);
        }
        Ok(())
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

    /// During a change, Raft needs a majority of both the old and the new voters. Only a member of both helps with each.
    fn is_voter(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let voter_sets = metrics.membership_config.membership().get_joint_config();
        !voter_sets.is_empty() && voter_sets.iter().all(|voters| voters.contains(&metrics.id))
    }

    fn has_leader(&self) -> bool {
        live_leader(&self.metrics.borrow_watched()).is_some()
    }

    async fn watch_leader(self: Arc<Self>) {
        while !self.node.is_stopped() {
            if self.has_leader() {
                *self.led_at() = Instant::now();
            }
            sleep(LEADER_CHECK_INTERVAL).await;
        }
    }

    fn led_at(&self) -> MutexGuard<'_, Instant> {
        self.led_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Unavailable {
    fn is_worth_waiting(&self) -> bool {
        !matches!(self, Self::Membership(NotServing::Contested | NotServing::Removed))
    }
}
