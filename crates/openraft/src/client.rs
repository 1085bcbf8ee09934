//! [`Client`]: sends one group's RPCs to one node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{RPCTypes, RaftTypeConfig};
use replink_tokio::{Bytes, Call, ErrorKind, HistoryId, PeerError, ReplicaId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CallError;
use crate::pipeline::{BATCH_SIZE_MAX, Pipeline};
use crate::time_limit::TimeLimit;
use crate::warnings::Topic;
use crate::wire::{Header, Kind, Refusal};
use crate::{Directory, Encoding, Group, Network, SnapshotBytes};

/// The initial capacity of a request, which suffices for one without entries.
pub(crate) const SMALL_REQUEST_SIZE: usize = 256;

/// openraft's client for one node of a [`Group`]. It holds no connection of its own, so any call can be dropped.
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
    pub(crate) fn new<D: Directory<C>>(
        group: &Group<D, S>,
        id: C::NodeId,
        node: &C::Node,
        append_kind: Kind,
    ) -> Self {
        let slot = group.directory.locate(&id, node).map(|replica| replica.slot);
        Self {
            target: Target { network: group.network.clone(), group: group.id, id, slot },
            snapshots: Arc::clone(&group.snapshots),
            append_kind,
            batch_size_max: BATCH_SIZE_MAX,
            time_limit: TimeLimit::new(),
        }
    }
}

/// The node that a client's requests are meant for.
pub(crate) struct Target<C: RaftTypeConfig> {
    network: Network,
    group: u64,
    pub(crate) id: C::NodeId,
    slot: Option<ReplicaId>,
}

impl<C: RaftTypeConfig> Target<C> {
    pub(crate) fn encoding(&self) -> Encoding {
        self.network.encoding
    }

    pub(crate) fn history(&self) -> Option<HistoryId> {
        self.network.history()
    }

    /// Encodes a request that belongs to no stream.
    fn encode_single(&self, kind: Kind, rpc: &impl Serialize) -> Result<Vec<u8>, CallError> {
        self.encode(kind, kind.stream_field(self.history(), 0), rpc, SMALL_REQUEST_SIZE)
    }

    /// Encodes a request with the header field `stream`, in a buffer with capacity for `size` bytes.
    pub(crate) fn encode(
        &self,
        kind: Kind,
        stream: u64,
        rpc: &impl Serialize,
        size: usize,
    ) -> Result<Vec<u8>, CallError> {
        let encoding = self.encoding();
        let mut request = Header { encoding, kind, group: self.group, stream }.write(size);
        encoding.write(&mut request, &self.id).map_err(CallError::Encode)?;
        encoding.write(&mut request, rpc).map_err(CallError::Encode)?;
        Ok(request)
    }

    pub(crate) fn call(&self, request: Vec<u8>, timeout: Duration) -> Result<Call, CallError> {
        Ok(self
            .network
            .cluster
            .request(self.slot.ok_or(CallError::NoSlot)?, &request.into())
            .timeout(timeout))
    }

    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        reply: Result<Bytes, PeerError>,
    ) -> Result<T, CallError> {
        let reply = reply.map_err(CallError::Peer)?;
        let response = self.encoding().read_reply(&reply).map_err(CallError::Decode)?;
        if let (Err(Refusal::OtherHistory(other)), Some(slot)) = (&response, self.slot) {
            self.network.report_other_history(slot, *other);
        }
        response.map_err(CallError::Refused)
    }

    /// Logs that the node lacks the entry `lost`, which it has acknowledged. openraft would stop replicating to it in
    /// silence.
    pub(crate) fn report_log_reversion(&self, lost: &LogIdOf<C>) {
        let Self { group, id, .. } = self;
        let message = format!(
            "the log of node {id} in group {group} has gone back: it lacks the entry {lost}, which it had acknowledged; \
             if it has lost its disk or was restored alone, remove it and let it join with a new node ID"
        );
        self.warn(Topic::LogReversion, &message);
    }

    /// Logs why a snapshot has failed, which openraft does not.
    fn report_snapshot_error(&self, error: &CallError) {
        let topic = match error {
            CallError::Snapshot(_) => Topic::SnapshotSource,
            // These are usual while the node starts, and their warning would suppress that of a real fault.
            CallError::Refused(Refusal::NoGroup) => return,
            CallError::Peer(error) if !error.may_have_arrived() && error.kind() != ErrorKind::TooLarge => {
                return;
            }
            _ => Topic::SnapshotTransfer,
        };
        let Self { group, id, .. } = self;
        self.warn(topic, &format!("the snapshot of group {group} for node {id} has failed: {error}"));
    }

    fn warn(&self, topic: Topic, message: &str) {
        if let Some(slot) = self.slot {
            self.network.warn(topic, slot, message);
        }
    }

    /// Sends an urgent RPC on behalf of the owner of `vote`.
    async fn call_urgent<T: DeserializeOwned>(
        &self,
        (kind, action): (Kind, RPCTypes),
        rpc: &(impl Serialize + Sync),
        vote: &VoteOf<C>,
        option: &RPCOption,
    ) -> Result<T, RPCError<C>> {
        let timeout = option.soft_ttl();
        let call = async {
            let request = self.encode_single(kind, rpc)?;
            self.decode(self.call(request, timeout)?.urgent().await)
        };
        call.await.map_err(|error| error.into_rpc_error(action, vote, &self.id, timeout))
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
            _ => (self.target.network.next_stream(), self.time_limit.get(&option)),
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
