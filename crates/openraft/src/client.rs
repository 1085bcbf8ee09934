//! [`Client`]: sends one group's RPCs to one node.

use std::fmt;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{RPCTypes, RaftTypeConfig};
use replink_tokio::{ErrorKind, PeerError};

use crate::error::CallError;
use crate::pipeline::{BATCH_SIZE_MAX, Pipeline};
use crate::snapshot::SnapshotBytes;
use crate::target::Target;
use crate::time_limit::TimeLimit;
use crate::wire::Kind;

/// openraft's client for one node of a [`Group`](crate::Group). It holds no connection of its own, so any call can be dropped.
pub struct Client<C: RaftTypeConfig, S> {
    target: Target<C>,
    snapshots: Arc<S>,
    /// `Append` or `Heartbeat`.
    append_kind: Kind,
    /// The size of the largest batch. It shrinks until batches fit in the link's frames.
    batch_size_max: usize,
    time_limit: TimeLimit,
}

impl<C: RaftTypeConfig, S> Client<C, S> {
    pub(crate) fn new(target: Target<C>, snapshots: Arc<S>, append_kind: Kind) -> Self {
        Self { target, snapshots, append_kind, batch_size_max: BATCH_SIZE_MAX, time_limit: TimeLimit::new() }
    }
}

impl<C: RaftTypeConfig, S: SnapshotBytes> RaftNetworkV2<C> for Client<C, S> {
    type SnapshotData = S::Data;

    /// openraft itself calls only `stream_append`.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C>, RPCError<C>> {
        let mut responses = self.stream_append(stream::iter([rpc]), option).await?;
        while let Some(response) = responses.next().await {
            match response? {
                Ok(_) => {}
                Err(StreamAppendError::Conflict(_)) => return Ok(AppendEntriesResponse::Conflict),
                Err(StreamAppendError::HigherVote(vote)) => {
                    return Ok(AppendEntriesResponse::HigherVote(vote));
                }
            }
        }
        Ok(AppendEntriesResponse::Success)
    }

    fn stream_append<'s, I>(
        &'s mut self,
        input: I,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        I: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let (stream, timeout) = match self.append_kind {
            Kind::Heartbeat => (0, option.soft_ttl()),
            _ => (self.target.router.next_stream(), self.time_limit.get(&option)),
        };
        let mut pipeline =
            Pipeline::new(&self.target, self.append_kind, stream, timeout, &mut self.batch_size_max, input);
        let time_limit = &mut self.time_limit;
        let responses = stream::poll_fn(move |context| pipeline.poll_response(time_limit, context));
        Box::pin(std::future::ready(Ok(Box::pin(responses) as BoxStream<'s, _>)))
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.target.call_urgent((Kind::Vote, RPCTypes::Vote), &rpc, &rpc.vote, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.target.call_urgent((Kind::PreVote, RPCTypes::Vote), &rpc, &rpc.vote, &option).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        let kind = (Kind::TransferLeader, RPCTypes::TransferLeader);
        self.target.call_urgent(kind, &rpc, rpc.from_leader(), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let (target, timeout) = (&self.target, self.time_limit.get(&option));
        let transfer = async {
            let request = target.encode_single(Kind::Snapshot, &(&vote, snapshot.meta))?;
            let mut body = target.call(request, timeout)?.push().await.map_err(CallError::Peer)?;
            match self
                .snapshots
                .send(snapshot.snapshot, &mut body)
                .await
                .map_err(std::io::Error::downcast::<PeerError>)
            {
                Ok(()) => {}
                // The peer has stopped reading, and its reply says why.
                Err(Ok(error))
                    if error.kind() == ErrorKind::StreamClosed && Some(error.peer()) == target.slot => {}
                // `body` is dropped unfinished, so the peer cannot take a part of the snapshot for the whole.
                Err(Ok(error)) => return Err(CallError::Peer(error)),
                Err(Err(error)) => return Err(CallError::Snapshot(error)),
            }
            target.decode(body.finish().await)
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            result = transfer => result.map_err(|error| {
                self.time_limit.handle_error(&error);
                target.report_snapshot_error(&error);
                error.into_rpc_error(RPCTypes::InstallSnapshot, &vote, &target.id, timeout).into()
            }),
        }
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for Client<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { group, id, slot, .. } = &self.target;
        f.debug_struct("Client")
            .field("group", group)
            .field("target", id)
            .field("slot", slot)
            .finish_non_exhaustive()
    }
}
