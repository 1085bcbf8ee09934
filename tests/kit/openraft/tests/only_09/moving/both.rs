//! The network of a replica that is between the two steps of a move. The manual shows this code.

use adapter::{Client, Group, InConfig, InStore};
use openraft::error::{Fatal, InstallSnapshotError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use replink_tokio::{Cluster, ReplicaId};

use super::plain::{Node, NodeId, OldClient, OldNetwork, RpcResult};
use crate::Types;

pub(super) struct BothNetworks {
    pub(super) old: OldNetwork,
    pub(super) group: Group<InConfig<NodeId>>,
    pub(super) directory: InConfig<NodeId>,
    pub(super) cluster: Cluster,
}

pub(super) struct BothClients {
    old: OldClient,
    new: Client<Types, InStore>,
    slot: Option<ReplicaId>,
    cluster: Cluster,
}

impl RaftNetworkFactory<Types> for BothNetworks {
    type Network = BothClients;

    async fn new_client(&mut self, id: NodeId, node: &Node) -> BothClients {
        BothClients {
            old: self.old.new_client(id, node).await,
            new: RaftNetworkFactory::<Types>::new_client(&mut self.group, id, node).await,
            slot: self.directory.get(&id).map(|replica| replica.slot),
            cluster: self.cluster.clone(),
        }
    }
}

impl BothClients {
    /// Ask before each RPC, because openraft keeps a client while its peer restarts.
    fn is_linked(&self) -> bool {
        self.cluster.peers().iter().any(|peer| Some(peer.id) == self.slot && peer.is_up)
    }
}

impl RaftNetwork<Types> for BothClients {
    async fn vote(&mut self, rpc: VoteRequest<NodeId>, option: RPCOption) -> RpcResult<VoteResponse<NodeId>> {
        if self.is_linked() { self.new.vote(rpc, option).await } else { self.old.vote(rpc, option).await }
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<NodeId>> {
        if self.is_linked() {
            self.new.append_entries(rpc, option).await
        } else {
            self.old.append_entries(rpc, option).await
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<NodeId>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<Types, Fatal<NodeId>>> {
        if self.is_linked() {
            self.new.full_snapshot(vote, snapshot, cancel, option).await
        } else {
            self.old.full_snapshot(vote, snapshot, cancel, option).await
        }
    }

    fn backoff(&self) -> Backoff {
        self.new.backoff()
    }

    /// Only the old network sends a snapshot in chunks.
    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<NodeId>, InstallSnapshotError> {
        self.old.install_snapshot(rpc, option).await
    }
}
