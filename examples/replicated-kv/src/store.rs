//! Client operations on any replica. Operations that need the leader are forwarded to it.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::leader::{CHANGES_MAX, Leader, WRITE_MAX, check};
use crate::peers::{Answer, Ask, Done, LANE_SMALL, NotDone, Order, Peers, Question, Unanswered};
use crate::storage::StateReader;
use crate::types::{Raft, Write};

/// How long an operation waits for a leader to be elected.
const LEADER_MAX: Duration = Duration::from_secs(5);

/// How long the leader may take to return a read index before the request is retried, possibly at a new
/// leader.
const READ_INDEX_MAX: Duration = Duration::from_secs(1);

/// The interval between retries while there is no leader.
const LOOK_AGAIN: Duration = Duration::from_millis(25);

/// The key-value store as seen by a client of this replica. Clones share their state.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) leader: Leader,
    pub(crate) state: StateReader,
}

impl Store {
    /// Applies `write` and returns once it is committed.
    pub(crate) async fn write(&self, write: Write) -> Result<(), NotDone> {
        check(&write).map_err(NotDone::Invalid)?;
        self.order(Order::Write(write)).await.map(drop)
    }

    /// Returns the value of `key`. The read is linearizable: it sees every write acknowledged before the
    /// call.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<Bytes>, NotDone> {
        self.catch_up().await?;
        self.state.get(key).map_err(|error| NotDone::Failed(error.to_string()))
    }

    /// Returns all keys. The read is linearizable, like [`Self::get`].
    pub(crate) async fn keys(&self) -> Result<Vec<String>, NotDone> {
        self.catch_up().await?;
        // This scans the whole table, so keep it off the thread that runs Raft.
        let state = self.state.clone();
        let keys =
            spawn_blocking(move || state.keys()).await.map_err(|error| NotDone::Failed(error.to_string()))?;
        keys.map_err(|error| NotDone::Failed(error.to_string()))
    }

    /// Adds a replica to the cluster.
    pub(crate) async fn add(&self, id: u64, address: String) -> Result<(), NotDone> {
        self.order(Order::Add { id, address }).await.map(drop)
    }

    /// Removes a replica from the cluster.
    pub(crate) async fn remove(&self, id: u64) -> Result<(), NotDone> {
        self.order(Order::Remove { id }).await.map(drop)
    }

    /// Waits until this replica has applied everything that was committed before the call. It can then serve
    /// the read from its own state, and no value has to cross a link.
    async fn catch_up(&self) -> Result<(), NotDone> {
        let Done { index } = self.order(Order::ReadIndex).await?;
        let wait = self.raft.wait(Some(LEADER_MAX));
        let applied = wait.applied_index_at_least(index, "a read").await;
        applied.map(drop).map_err(|_| NotDone::Failed("this replica is too far behind the leader".to_owned()))
    }

    /// Executes `operation` on the leader, waiting for one to be elected if necessary.
    async fn order(&self, order: Order) -> Result<Done, NotDone> {
        let deadline = Instant::now() + LEADER_MAX;
        loop {
            let again = Instant::now() + LOOK_AGAIN;
            let leader = self.raft.metrics().borrow().current_leader;
            let done = match leader {
                Some(id) if id == self.id => self.here(&order, deadline).await,
                Some(id) => self.there(id, &order).await,
                None => Err(NotDone::NotLeader),
            };
            // Retry only if the operation certainly had no effect.
            if done != Err(NotDone::NotLeader) || again >= deadline {
                return done;
            }
            sleep_until(again).await;
        }
    }

    async fn here(&self, order: &Order, deadline: Instant) -> Result<Done, NotDone> {
        let done = self.leader.obey(order.clone());
        match order {
            Order::ReadIndex => timeout_at(deadline, done).await.unwrap_or(Err(NotDone::NotLeader)),
            // Writes and membership changes have their own timeouts.
            _ => done.await,
        }
    }

    async fn there(&self, leader: u64, order: &Order) -> Result<Done, NotDone> {
        let patience = match order {
            Order::ReadIndex => READ_INDEX_MAX,
            Order::Write(_) => WRITE_MAX,
            Order::Add { .. } | Order::Remove { .. } => CHANGES_MAX,
        };
        let question = Question::Leader(order.clone());
        match self.peers.ask(leader, LANE_SMALL, &question, patience).await {
            Ok(Answer::Leader(done)) => done,
            Err(Unanswered::NotSent) => Err(NotDone::NotLeader),
            _ if matches!(order, Order::ReadIndex) => Err(NotDone::NotLeader),
            Ok(_) => Err(NotDone::Unknown(format!("replica {leader} sent a response of the wrong type"))),
            Err(error) => {
                Err(NotDone::Unknown(format!("request to the leader, replica {leader}, failed: {error}")))
            }
        }
    }
}
