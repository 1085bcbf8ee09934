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
use thiserror::Error;
use tokio::time::sleep;

use super::{PeerRequest, PeerResponse};
use crate::storage::{LogStore, Votes};
use crate::types::{LogId, TypeConfig, Vote};

/// How long openraft waits before it retries an unreachable peer.
const BACKOFF: Duration = Duration::from_millis(100);

/// How long entries may be in flight before they are resent. This is shorter than the time after which a
/// follower starts an election. A network that cannot deliver 1 MiB to each peer in this time is too slow for
/// the store.
const APPEND_TIMEOUT: Duration = Duration::from_millis(600);

/// Every snapshot chunk but the last, which also installs the snapshot, gets openraft's timeout divided by
/// this.
const CHUNK_TIMEOUT_DIVISOR: u32 = 6;

/// A request/response transport between replicas: replink, or one of the benchmark's alternatives.
pub(crate) trait Rpc: Clone + Send + Sync + 'static {
    /// Sends `request` to `peer` and waits at most `time_limit` for the response.
    fn call(
        &self,
        peer: u64,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> impl Future<Output = Result<PeerResponse, CallError>> + Send;
}

/// Why an RPC got no response.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallError {
    /// The peer has not handled the request, and never will.
    #[error("the peer is unreachable, or refused the request")]
    NotSent,
    /// The request was not sent, because only a leader may send it and this replica has since voted for
    /// another.
    #[error("this replica is no longer the leader")]
    Deposed,
    /// The request was sent, and then the link went down or the request timed out.
    #[error("the link went down or the request timed out")]
    Lost,
    /// The response could not be decoded, or has the wrong type.
    #[error("the response is malformed")]
    Malformed,
}

/// Creates openraft's per-peer clients. It ignores peer addresses: the transport gets them from the same log,
/// through `roster`.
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
const SNAPSHOT_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// openraft's client for one peer.
pub(crate) struct Peer<P> {
    peers: P,
    votes: Votes,
    id: u64,
    /// The last `AppendEntries` RPC, if openraft's timeout expired before its response arrived.
    in_flight: Option<InFlightAppend>,
}

/// An `AppendEntries` RPC in flight.
struct InFlightAppend {
    /// The vote and `prev_log_id` of the request, which identify a retry of it.
    position: (Vote, Option<LogId>),
    last: Option<LogId>,
    /// Never locked. The mutex only makes the future `Sync`, as openraft requires.
    response: Mutex<Pending>,
}

type Pending = Pin<Box<dyn Future<Output = Result<PeerResponse, CallError>> + Send>>;

type Failure<E> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl<P: Rpc> RaftNetworkFactory<TypeConfig> for Network<P> {
    type Network = Peer<P>;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> Peer<P> {
        Peer { peers: self.peers.clone(), votes: self.votes.clone(), id: target, in_flight: None }
    }
}

impl<P: Rpc> Peer<P> {
    async fn call<E: std::error::Error>(
        &self,
        request: &PeerRequest,
        option: &RPCOption,
    ) -> Result<PeerResponse, Failure<E>> {
        self.peers.call(self.id, request, option.hard_ttl()).await.map_err(to_rpc_error)
    }

    /// Converts an error that the peer itself returned into openraft's `RemoteError`.
    fn remote_result<T, E: std::error::Error>(
        &self,
        response: Result<T, RaftError<u64, E>>,
    ) -> Result<T, Failure<E>> {
        response.map_err(|error| RPCError::RemoteError(RemoteError::new(self.id, error)))
    }
}

fn to_rpc_error<E: std::error::Error>(error: CallError) -> Failure<E> {
    match error {
        CallError::NotSent | CallError::Deposed => RPCError::Unreachable(Unreachable::new(&error)),
        CallError::Lost | CallError::Malformed => RPCError::Network(NetworkError::new(&error)),
    }
}

/// Returns the error for a response whose type does not match the request.
fn wrong_response<E: std::error::Error>() -> Failure<E> {
    RPCError::Network(NetworkError::new(&CallError::Malformed))
}

impl<P: Rpc> RaftNetwork<TypeConfig> for Peer<P> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        if rpc.entries.is_empty() {
            return match self.call(&PeerRequest::Append(rpc), &option).await? {
                PeerResponse::Append(response) => self.remote_result(response),
                _ => Err(wrong_response()),
            };
        }
        // openraft lets a deposed leader finish what it was sending. The entries were read just now, so they
        // may come from a newer leader and follow a `prev_log_id` that is no longer in this log. A peer that
        // still has that entry would wrongly accept them.
        if !self.votes.stands(&rpc.vote) {
            return Err(to_rpc_error(CallError::Deposed));
        }
        // openraft gives up after one heartbeat interval and sends the same entries again. On a slow network
        // the copies would pile up, so a retry waits for the first request instead.
        let position = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        if self.in_flight.as_ref().is_none_or(|in_flight| in_flight.position != position) {
            let (peers, id) = (self.peers.clone(), self.id);
            let response = async move { peers.call(id, &PeerRequest::Append(rpc), APPEND_TIMEOUT).await };
            self.in_flight =
                Some(InFlightAppend { position, last, response: Mutex::new(Box::pin(response)) });
        }
        let Some(in_flight) = &mut self.in_flight else { return Err(wrong_response()) };
        let (response, sent) =
            (in_flight.response.get_mut().unwrap_or_else(PoisonError::into_inner).await, in_flight.last);
        self.in_flight = None; // not reached if openraft times out and drops this future
        match response.map_err(to_rpc_error)? {
            // The retry has more entries than the request that was actually sent.
            PeerResponse::Append(Ok(AppendEntriesResponse::Success)) if sent != last => {
                Ok(AppendEntriesResponse::PartialSuccess(sent))
            }
            PeerResponse::Append(response) => self.remote_result(response),
            _ => Err(wrong_response()),
        }
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RPCError<u64, BasicNode, RaftError<u64, InstallSnapshotError>>>
    {
        let time_limit = if rpc.done { option.hard_ttl() } else { option.hard_ttl() / CHUNK_TIMEOUT_DIVISOR };
        // openraft sends no heartbeats during a snapshot, so the follower would start an election before it
        // had received all of it.
        let heartbeat = PeerRequest::Append(AppendEntriesRequest {
            vote: rpc.vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let heartbeats = async {
            loop {
                // A follower does not respond while it installs the snapshot, but the heartbeat still counts.
                let _response = self.peers.call(self.id, &heartbeat, SNAPSHOT_HEARTBEAT_INTERVAL).await;
                sleep(SNAPSHOT_HEARTBEAT_INTERVAL).await;
            }
        };
        let request = PeerRequest::Snapshot(rpc);
        let response = tokio::select! {
            response = self.peers.call(self.id, &request, time_limit) => response,
            () = heartbeats => Err(CallError::Lost), // unreachable: the loop never ends
        };
        match response.map_err(to_rpc_error)? {
            PeerResponse::Snapshot(response) => self.remote_result(response),
            _ => Err(wrong_response()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        match self.call(&PeerRequest::Vote(rpc), &option).await? {
            PeerResponse::Vote(response) => self.remote_result(response),
            _ => Err(wrong_response()),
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
    struct ManualRpc {
        calls: Arc<AtomicUsize>,
        respond: Arc<Notify>,
    }

    impl Rpc for ManualRpc {
        async fn call(&self, _: u64, _: &PeerRequest, _: Duration) -> Result<PeerResponse, CallError> {
            self.calls.fetch_add(1, Ordering::Relaxed);
            self.respond.notified().await;
            Ok(PeerResponse::Append(Ok(AppendEntriesResponse::Success)))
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
        let (transport, (_directory, mut log)) = (ManualRpc::default(), log());
        let mut peer = Network::new(transport.clone(), &log).new_client(2, &BasicNode::default()).await;
        for (vote, calls) in [(Vote::new(1, 0), 1), (Vote::new_committed(1, 0), 2), (Vote::new(2, 1), 2)] {
            log.save_vote(&vote).await.unwrap();
            transport.respond.notify_one();
            let sent = peer.append_entries(entries(5), option()).await;
            assert_eq!(
                (sent.is_ok(), transport.calls.load(Ordering::Relaxed)),
                (vote.leader_id.term == 1, calls)
            );
        }
    }

    /// Otherwise replication would never finish, because each copy queues behind the previous ones.
    #[tokio::test]
    async fn entries_in_flight_are_not_resent() {
        let (transport, (_directory, log)) = (ManualRpc::default(), log());
        let mut peer = Network::new(transport.clone(), &log).new_client(2, &BasicNode::default()).await;
        for last in [5, 6] {
            let gave_up =
                timeout(Duration::from_millis(5), peer.append_entries(entries(last), option())).await;
            assert!(gave_up.is_err());
        }
        transport.respond.notify_one();
        let response = peer.append_entries(entries(7), option()).await.unwrap();
        assert!(
            matches!(response, AppendEntriesResponse::PartialSuccess(Some(sent)) if sent.index == 5),
            "{response}"
        );
        assert_eq!(transport.calls.load(Ordering::Relaxed), 1);
    }
}
