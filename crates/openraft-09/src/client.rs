//! [`Client`]: sends one group's RPCs to one node.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, ReplicationClosed,
    StreamingError, Timeout, Unreachable,
};
use openraft::network::{self, RPCOption, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, LogId, NodeId, RPCTypes, RaftTypeConfig, Snapshot, Vote};
use replink_openraft_core::internals::{
    Append, Appender, Backoff, CallError, ExtraHeartbeats, Failure, Kind, Outcome, Rejection, Sender, Target,
};
use serde::Serialize;

use crate::snapshot::SnapshotBytes;
use crate::version::Version;

type IdOf<C> = <C as RaftTypeConfig>::NodeId;
type RpcError<C, E = openraft::error::Infallible> =
    RPCError<IdOf<C>, <C as RaftTypeConfig>::Node, RaftError<IdOf<C>, E>>;

/// openraft's client for one node of a [`Group`](crate::Group). It holds no connection of its own, so any
/// call can be dropped.
///
/// If you wrap it in a `RaftNetwork` of your own, keep it between calls, and forward `full_snapshot` and
/// `backoff` too.
pub struct Client<C: RaftTypeConfig, S> {
    sender: Sender<C::NodeId>,
    /// Never contended. openraft requires `Sync`, and the future of a reply is not.
    appender: Mutex<Appender<Version<C>>>,
    snapshots: Arc<S>,
    /// The pauses after snapshots that have failed in a row.
    snapshot_backoff: Option<Backoff>,
}

/// A request for a vote, as it is on the wire. A peer on 0.10 cannot decode postcard that lacks the last
/// field.
#[derive(Serialize)]
#[serde(bound = "")]
struct WireVoteRequest<Id: NodeId> {
    vote: Vote<Id>,
    last_log_id: Option<LogId<Id>>,
    leadership_transfer: bool,
}

impl<C: RaftTypeConfig, S> Client<C, S> {
    pub(crate) fn new(target: Target<C::NodeId>, snapshots: Arc<S>) -> Self {
        Self { sender: Sender::new(target), appender: Mutex::default(), snapshots, snapshot_backoff: None }
    }

    /// Converts the error of an RPC that the owner of `vote` has sent.
    fn convert<E>(&self, error: &CallError, action: RPCTypes, vote: &Vote<C::NodeId>, timeout: Duration) -> E
    where
        E: Error + From<Timeout<C::NodeId>> + From<NetworkError> + From<Unreachable>,
    {
        let target = self.sender.target.id.clone();
        match self.sender.target.failure(error, action) {
            Failure::Timeout => {
                let id = vote.leader_id.voted_for().unwrap_or_default();
                Timeout { action, id, target, timeout }.into()
            }
            Failure::Network(message) => NetworkError::new(&AnyError::error(message)).into(),
            Failure::Unreachable(message) => Unreachable::new(&AnyError::error(message)).into(),
        }
    }
}

impl<C: RaftTypeConfig, S: SnapshotBytes<C::SnapshotData>> RaftNetwork<C> for Client<C, S> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C::NodeId>, RpcError<C>> {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = rpc;
        let append = Append { vote, prev_log_id, entries, leader_commit };
        let appender = self.appender.get_mut().unwrap_or_else(PoisonError::into_inner);
        let response = match appender.append(&mut self.sender, &append, option.hard_ttl()).await {
            Ok(Outcome::Response(response)) => response,
            Ok(Outcome::ReadAtMost(entries)) => return Err(PayloadTooLarge::new_entries_hint(entries).into()),
            Err(error) => {
                return Err(self.convert(&error, RPCTypes::AppendEntries, &append.vote, option.hard_ttl()));
            }
        };
        Ok(match response {
            // `Success` acknowledges every entry of the request, whether or not it was sent.
            Ok(matching) if matching == append.last_log_id() => AppendEntriesResponse::Success,
            Ok(matching) => AppendEntriesResponse::PartialSuccess(matching),
            Err(Rejection::Conflict(_)) => AppendEntriesResponse::Conflict,
            Err(Rejection::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<C::NodeId>, RpcError<C>> {
        let rpc =
            WireVoteRequest { vote: rpc.vote, last_log_id: rpc.last_log_id, leadership_transfer: false };
        let asked_at = tokio::time::Instant::now();
        let result = self.sender.target.call_urgent(Kind::Vote, &rpc, option.soft_ttl()).await;
        // After a stall, the response is ready before any timer fires. The rule for empty logs relies on a
        // campaign that ends in time.
        if asked_at.elapsed() > option.hard_ttl() {
            return Err(Unreachable::new(&AnyError::error("the vote has come too late")).into());
        }
        result.map_err(|error| self.convert(&error, RPCTypes::Vote, &rpc.vote, option.soft_ttl()))
    }

    /// Always fails. Only openraft's default for `full_snapshot` sends chunks, and this client replaces that.
    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<C>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<C::NodeId>, RpcError<C, InstallSnapshotError>> {
        let message =
            "replink sends no chunks of a snapshot; forward RaftNetwork::full_snapshot to this client";
        Err(Unreachable::new(&AnyError::error(message)).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, StreamingError<C, Fatal<C::NodeId>>> {
        let timeout = self.sender.time_limit(option.hard_ttl());
        let heartbeats = ExtraHeartbeats::repeat(self.sender.target.clone(), vote.clone(), timeout);
        let snapshots = Arc::clone(&self.snapshots);
        let transfer = async {
            let sent = self.sender.send_snapshot(&vote, snapshot.meta, timeout, |mut body| {
                Box::pin(async move { snapshots.send(*snapshot.snapshot, &mut body).await })
            });
            let result = sent.await;
            if result.is_ok() {
                self.snapshot_backoff = None;
            } else {
                // openraft starts a new backoff for each snapshot, so it would load one from the state
                // machine every 20 ms.
                let backoff = self.snapshot_backoff.get_or_insert_with(|| Backoff::new(&self.sender.target));
                tokio::time::sleep(backoff.next_delay()).await;
            }
            result
        };
        let result = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            result = transfer => result,
            never = heartbeats => match never {},
        };
        result
            .map(SnapshotResponse::new)
            .map_err(|error| self.convert(&error, RPCTypes::InstallSnapshot, &vote, timeout))
    }

    fn backoff(&self) -> network::Backoff {
        let appender = self.appender.lock().unwrap_or_else(PoisonError::into_inner);
        network::Backoff::new(appender.backoff(&self.sender))
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for Client<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sender.target.fmt(f)
    }
}
