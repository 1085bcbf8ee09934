//! The network that a server has before it moves: one unauthenticated TCP connection for each RPC.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

use crate::Types;
use crate::node::Raft;

pub(super) const PORT: u16 = 21001;

pub(super) type NodeId = u128;
pub(super) type Node = adapter::Replica;
pub(super) type RpcResult<T, E = Infallible> = Result<T, RPCError<NodeId, Node, RaftError<NodeId, E>>>;

#[derive(Serialize, Deserialize)]
enum Request {
    Vote(VoteRequest<NodeId>),
    Append(AppendEntriesRequest<Types>),
    Chunk(InstallSnapshotRequest<Types>),
}

pub(super) struct OldNetwork;

pub(super) struct OldClient {
    id: NodeId,
    address: String,
}

impl RaftNetworkFactory<Types> for OldNetwork {
    type Network = OldClient;

    async fn new_client(&mut self, id: NodeId, node: &Node) -> OldClient {
        OldClient { id, address: node.address.to_string() }
    }
}

impl OldClient {
    #[expect(clippy::result_large_err, reason = "openraft chooses the type of the error")]
    async fn call<T: DeserializeOwned, E: DeserializeOwned + std::error::Error>(
        &self,
        request: Request,
    ) -> RpcResult<T, E> {
        let exchange = async {
            let mut stream = TcpStream::connect(self.address.as_str()).await?;
            write(&mut stream, &request).await?;
            read::<Result<T, RaftError<NodeId, E>>>(&mut stream).await
        };
        let response = exchange.await.map_err(|error| Unreachable::new(&error))?;
        response.map_err(|error| RemoteError::new(self.id, error).into())
    }
}

impl RaftNetwork<Types> for OldClient {
    async fn vote(&mut self, rpc: VoteRequest<NodeId>, _: RPCOption) -> RpcResult<VoteResponse<NodeId>> {
        self.call(Request::Vote(rpc)).await
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<NodeId>> {
        self.call(Request::Append(rpc)).await
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<NodeId>, InstallSnapshotError> {
        self.call(Request::Chunk(rpc)).await
    }
}

/// Passes the RPCs on the old port to `raft`, and counts them in `calls`.
pub(super) async fn serve(raft: Raft, calls: Rc<Cell<usize>>) {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await.unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        calls.set(calls.get() + 1);
        tokio::task::spawn_local(answer(raft.clone(), stream));
    }
}

async fn answer(raft: Raft, mut stream: TcpStream) -> io::Result<()> {
    match read(&mut stream).await? {
        Request::Vote(rpc) => write(&mut stream, &raft.vote(rpc).await).await,
        Request::Append(rpc) => write(&mut stream, &raft.append_entries(rpc).await).await,
        Request::Chunk(rpc) => write(&mut stream, &raft.install_snapshot(rpc).await).await,
    }
}

async fn write(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&postcard::to_vec(message).unwrap()).await?;
    stream.shutdown().await
}

async fn read<T: DeserializeOwned>(stream: &mut TcpStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}
