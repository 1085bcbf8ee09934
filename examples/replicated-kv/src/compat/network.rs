//! A Raft network that uses `replink-openraft`, except towards peers that run an earlier release.

use std::iter;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory};
use replink_openraft::{Client, Group, IdAsSlot, InFile};

use super::Releases;
use super::client::RaftClient;
use crate::types::{Snapshot, TypeConfig, Vote};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub(crate) struct MixedNetwork {
    group: Group<IdAsSlot, InFile>,
    releases: Releases,
}

impl MixedNetwork {
    pub(crate) fn new(group: Group<IdAsSlot, InFile>, releases: Releases) -> Self {
        Self { group, releases }
    }

    fn wrap(&self, peer: u64, current: Client<TypeConfig, InFile>) -> MixedClient {
        MixedClient { current, earlier: RaftClient { releases: self.releases.clone(), peer } }
    }
}

impl RaftNetworkFactory<TypeConfig> for MixedNetwork {
    type Network = MixedClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> MixedClient {
        let current = RaftNetworkFactory::<TypeConfig>::new_client(&mut self.group, target, node).await;
        self.wrap(target, current)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> MixedClient {
        let current =
            RaftNetworkFactory::<TypeConfig>::new_heartbeat_client(&mut self.group, target, node).await;
        self.wrap(target, current)
    }
}

/// Both clients for one peer. A failure of `current` starts a probe, because the peer may have been rolled
/// back.
pub(crate) struct MixedClient {
    current: Client<TypeConfig, InFile>,
    earlier: RaftClient,
}

impl MixedClient {
    fn is_earlier(&self) -> bool {
        self.earlier.releases.is_earlier(self.earlier.peer)
    }

    fn probe_on_error<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        result.inspect_err(|_| self.earlier.releases.probe(self.earlier.peer))
    }
}

impl NetStreamAppend<TypeConfig> for MixedClient {
    fn stream_append<S>(
        &mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'_, RpcResult<BoxStream<'_, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.is_earlier() {
            return stream_append_sequential(&mut self.earlier, input, option);
        }
        let (current, releases, peer) = (&mut self.current, &self.earlier.releases, self.earlier.peer);
        Box::pin(async move {
            let output = current.stream_append(input, option).await.inspect_err(|_| releases.probe(peer))?;
            // One release ignores the requests that it cannot decode. Do not wait for them to time out.
            let rolled_back = stream::iter(
                iter::once_with(move || releases.is_earlier(peer).then(|| Err(unsupported()))).flatten(),
            );
            let output = output.inspect_err(move |_| releases.probe(peer));
            Ok(output.take_until(releases.until_earlier(peer)).chain(rolled_back).boxed())
        })
    }
}

impl NetVote<TypeConfig> for MixedClient {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if self.is_earlier() {
            return self.earlier.vote(rpc, &option).await;
        }
        let result = self.current.vote(rpc, option).await;
        self.probe_on_error(result)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if self.is_earlier() {
            // The peer cannot be asked, so the real vote decides.
            return Ok(VoteResponse::new(rpc.vote, None, true));
        }
        let result = self.current.pre_vote(rpc, option).await;
        self.probe_on_error(result)
    }
}

impl NetSnapshot<TypeConfig> for MixedClient {
    type SnapshotData = tokio::fs::File;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if self.is_earlier() {
            return tokio::select! {
                result = self.earlier.snapshot(vote, snapshot, &option) => result,
                closed = cancel => Err(closed.into()),
            };
        }
        let result = self.current.full_snapshot(vote, snapshot, cancel, option).await;
        self.probe_on_error(result)
    }
}

impl NetTransferLeader<TypeConfig> for MixedClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        if self.is_earlier() {
            Err(unsupported())
        } else {
            self.current.transfer_leader(request, option).await
        }
    }
}

impl NetBackoff<TypeConfig> for MixedClient {
    fn backoff(&self) -> Option<Backoff> {
        self.current.backoff()
    }
}

fn unsupported() -> RPCError<TypeConfig> {
    Unreachable::from_string("the peer runs an earlier release, which lacks this request").into()
}
