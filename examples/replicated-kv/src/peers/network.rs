//! Implements openraft's network traits on top of an [`Rpc`] transport.
#![expect(clippy::result_large_err, reason = "openraft defines the error types")]

use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use openraft::BasicNode;
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};

use tokio::time::sleep;

use super::{Answer, LANE_SMALL, Question, Unanswered};
use crate::storage::{LogStore, Votes};
use crate::types::{LogId, TypeConfig, Vote};

/// How long openraft waits before it retries an unreachable peer.
const BACKOFF: Duration = Duration::from_millis(100);

/// How long entries may be in flight before they are resent. This is shorter than the time after which a
/// follower starts an election. A network that cannot deliver 1 MiB to each peer in this time is too slow for
/// the store.
const APPEND_MAX: Duration = Duration::from_millis(600);

/// Every snapshot chunk but the last, which also installs the snapshot, gets openraft's timeout divided by
/// this.
const PIECE_TIME_ONE_IN: u32 = 6;

/// A request/response transport between replicas: replink, or one of the benchmark's alternatives.
pub(crate) trait Ask: Clone + Send + Sync + 'static {
    /// Sends `request` to `peer` and waits at most `time_limit` for the response.
    fn ask(
        &self,
        peer: u64,
        lane: u16,
        question: &Question,
        patience: Duration,
    ) -> impl Future<Output = Result<Answer, Unanswered>> + Send;

    /// Returns the lane on which to send snapshots to the peer.
    fn snapshot_lane(&self, _peer: u64) -> u16 {
        LANE_SMALL
    }
}

/// Creates openraft's per-peer clients. It ignores peer addresses: the replink node gets them from the same
/// log, through `roster`.
#[derive(Clone)]
pub(crate) struct Network<P> {
    peers: P,
    votes: Votes,
}

impl<P> Network<P> {
    /// Creates a network that sends through `peers` for the replica that owns `log`.
    pub(crate) fn new(peers: P, log: &LogStore) -> Self {
        Self { peers, votes: log.votes() }
    }
}

/// The interval between heartbeats to a follower that is receiving a snapshot.
const BEAT: Duration = Duration::from_millis(100);

/// openraft's client for one peer.
pub(crate) struct Peer<P> {
    peers: P,
    votes: Votes,
    id: u64,
    /// The last `AppendEntries` RPC, if openraft's timeout expired before its response arrived.
    under_way: Option<Append>,
}

/// An `AppendEntries` RPC in flight.
struct Append {
    /// The vote and `prev_log_id` of the request, which identify a retry of it.
    place: (Vote, Option<LogId>),
    last: Option<LogId>,
    /// Never locked. The mutex only makes the future `Sync`, as openraft requires.
    answer: Mutex<Pending>,
}

type Pending = Pin<Box<dyn Future<Output = Result<Answer, Unanswered>> + Send>>;

type Failure<E> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl<P: Ask> RaftNetworkFactory<TypeConfig> for Network<P> {
    type Network = Peer<P>;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> Peer<P> {
        Peer { peers: self.peers.clone(), votes: self.votes.clone(), id: target, under_way: None }
    }
}

impl<P: Ask> Peer<P> {
    async fn ask<E: std::error::Error>(
        &self,
        lane: u16,
        question: &Question,
        option: &RPCOption,
    ) -> Result<Answer, Failure<E>> {
        self.peers.ask(self.id, lane, question, option.hard_ttl()).await.map_err(unanswered)
    }

    /// Converts an error that the peer itself returned into openraft's `RemoteError`.
    fn said<T, E: std::error::Error>(&self, answer: Result<T, RaftError<u64, E>>) -> Result<T, Failure<E>> {
        answer.map_err(|error| RPCError::RemoteError(RemoteError::new(self.id, error)))
    }
}

fn unanswered<E: std::error::Error>(error: Unanswered) -> Failure<E> {
    match error {
        Unanswered::NotSent | Unanswered::Deposed => RPCError::Unreachable(Unreachable::new(&error)),
        Unanswered::Lost | Unanswered::Unreadable => RPCError::Network(NetworkError::new(&error)),
    }
}

/// Returns the error for a response whose type does not match the request.
fn other<E: std::error::Error>() -> Failure<E> {
    RPCError::Network(NetworkError::new(&Unanswered::Unreadable))
}

impl<P: Ask> RaftNetwork<TypeConfig> for Peer<P> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        if rpc.entries.is_empty() {
            return match self.ask(LANE_SMALL, &Question::Append(rpc), &option).await? {
                Answer::Append(answer) => self.said(answer),
                _ => Err(other()),
            };
        }
        // openraft lets a deposed leader finish what it was sending. The entries were read just now, so they
        // may come from a newer leader and follow a `prev_log_id` that is no longer in this log. A peer that
        // still has that entry would wrongly accept them.
        if !self.votes.stands(&rpc.vote) {
            return Err(unanswered(Unanswered::Deposed));
        }
        // openraft gives up after one heartbeat interval and sends the same entries again. On a slow network
        // the copies would pile up, so a retry waits for the first request instead.
        let place = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        if self.under_way.as_ref().is_none_or(|under_way| under_way.place != place) {
            let (peers, id) = (self.peers.clone(), self.id);
            let answer = async move { peers.ask(id, LANE_SMALL, &Question::Append(rpc), APPEND_MAX).await };
            self.under_way = Some(Append { place, last, answer: Mutex::new(Box::pin(answer)) });
        }
        let Some(under_way) = &mut self.under_way else { return Err(other()) };
        let (answer, sent) =
            (under_way.answer.get_mut().unwrap_or_else(PoisonError::into_inner).await, under_way.last);
        self.under_way = None; // not reached if openraft times out and drops this future
        match answer.map_err(unanswered)? {
            // The retry has more entries than the request that was actually sent.
            Answer::Append(Ok(AppendEntriesResponse::Success)) if sent != last => {
                Ok(AppendEntriesResponse::PartialSuccess(sent))
            }
            Answer::Append(answer) => self.said(answer),
            _ => Err(other()),
        }
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RPCError<u64, BasicNode, RaftError<u64, InstallSnapshotError>>>
    {
        let lane = self.peers.snapshot_lane(self.id);
        let patience = if rpc.done { option.hard_ttl() } else { option.hard_ttl() / PIECE_TIME_ONE_IN };
        // openraft sends no heartbeats during a snapshot, so the follower would start an election before it
        // had received all of it.
        let heartbeat = Question::Append(AppendEntriesRequest {
            vote: rpc.vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let beat = async {
            loop {
                // A follower does not respond while it installs the snapshot, but the heartbeat still counts.
                let _answer = self.peers.ask(self.id, LANE_SMALL, &heartbeat, BEAT).await;
                sleep(BEAT).await;
            }
        };
        let question = Question::Snapshot(rpc);
        let answer = tokio::select! {
            answer = self.peers.ask(self.id, lane, &question, patience) => answer,
            () = beat => Err(Unanswered::Lost), // unreachable: the loop never ends
        };
        match answer.map_err(unanswered)? {
            Answer::Snapshot(answer) => self.said(answer),
            _ => Err(other()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        match self.ask(LANE_SMALL, &Question::Vote(rpc), &option).await? {
            Answer::Vote(answer) => self.said(answer),
            _ => Err(other()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use openraft::storage::RaftLogStorage;
    use openraft::testing::{blank_ent, log_id};
    use tempfile::TempDir;
    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;
    use crate::storage::{self, LogStore, Medium};

    /// A transport that counts requests and responds only when notified.
    #[derive(Clone, Default)]
    struct Slow {
        asked: Arc<AtomicUsize>,
        answers: Arc<Notify>,
    }

    impl Ask for Slow {
        async fn ask(&self, _: u64, _: u16, _: &Question, _: Duration) -> Result<Answer, Unanswered> {
            self.asked.fetch_add(1, Ordering::Relaxed);
            self.answers.notified().await;
            Ok(Answer::Append(Ok(AppendEntriesResponse::Success)))
        }
    }

    fn entries(last: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 0),
            prev_log_id: Some(log_id(1, 0, 4)),
            entries: (5..=last).map(|index| blank_ent::<TypeConfig>(1, 0, index)).collect(),
            leader_commit: None,
        }
    }

    fn option() -> RPCOption {
        RPCOption::new(Duration::from_millis(1))
    }

    /// Opens the sender's log in a temporary directory.
    fn log() -> (TempDir, LogStore) {
        let directory = TempDir::new().unwrap();
        let (log, _) = storage::open(directory.path(), Medium::Memory).unwrap();
        (directory, log)
    }

    /// Its log may already hold a newer leader's entries, which do not follow on from those it sent before.
    #[tokio::test]
    async fn deposed_leader_sends_no_entries() {
        let (slow, (_directory, mut log)) = (Slow::default(), log());
        let mut peer = Network::new(slow.clone(), &log).new_client(2, &BasicNode::default()).await;
        for (vote, asked) in [(Vote::new(1, 0), 1), (Vote::new_committed(1, 0), 2), (Vote::new(2, 1), 2)] {
            log.save_vote(&vote).await.unwrap();
            slow.answers.notify_one();
            let sent = peer.append_entries(entries(5), option()).await;
            assert_eq!((sent.is_ok(), slow.asked.load(Ordering::Relaxed)), (vote.leader_id.term == 1, asked));
        }
    }

    /// Otherwise replication would never finish, because each copy queues behind the previous ones.
    #[tokio::test]
    async fn entries_in_flight_are_not_resent() {
        let (slow, (_directory, log)) = (Slow::default(), log());
        let mut peer = Network::new(slow.clone(), &log).new_client(2, &BasicNode::default()).await;
        for last in [5, 6] {
            let gave_up =
                timeout(Duration::from_millis(5), peer.append_entries(entries(last), option())).await;
            assert!(gave_up.is_err());
        }
        slow.answers.notify_one();
        let answer = peer.append_entries(entries(7), option()).await.unwrap();
        assert!(
            matches!(answer, AppendEntriesResponse::PartialSuccess(Some(sent)) if sent.index == 5),
            "{answer}"
        );
        assert_eq!(slow.asked.load(Ordering::Relaxed), 1);
    }
}
