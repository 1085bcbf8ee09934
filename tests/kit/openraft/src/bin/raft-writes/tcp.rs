//! The reference network: postcard over TCP, without authentication or encryption.
//!
//! Each client keeps one connection with `TCP_NODELAY`, and uses it from openraft's own task. A message is a
//! length and a body, and takes one write. Both ends reuse their buffers. openraft 0.9 waits for each
//! response, so there is nothing to pipeline.

use std::error::Error;
use std::io;

use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory};
use replink_openraft_09::Replica;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::{Raft, Types};

const READ_BUFFER_SIZE: usize = 64 * 1024;

/// More than openraft's largest append, which has 300 entries.
const MESSAGE_SIZE_MAX: usize = 16 << 20;

const LENGTH_SIZE: usize = size_of::<u32>();

type RpcResult<T, E = Infallible> = Result<T, RPCError<u128, Replica, RaftError<u128, E>>>;

#[derive(Serialize, Deserialize)]
enum Request {
    Vote(VoteRequest<u128>),
    Append(AppendEntriesRequest<Types>),
    Chunk(InstallSnapshotRequest<Types>),
}

pub(crate) struct Network;

pub(crate) struct Client {
    id: u128,
    address: String,
    /// A call takes the connection, so one that is dropped leaves no response for the next.
    connection: Option<Connection>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, id: u128, node: &Replica) -> Client {
        Client { id, address: node.address.to_string(), connection: None }
    }
}

impl Client {
    #[expect(clippy::result_large_err, reason = "openraft chooses the type of the error")]
    async fn call<T: DeserializeOwned, E: DeserializeOwned + Error>(
        &mut self,
        request: Request,
    ) -> RpcResult<T, E> {
        let response: Result<T, RaftError<u128, E>> =
            self.exchange(request).await.map_err(|error| Unreachable::new(&error))?;
        response.map_err(|error| RemoteError::new(self.id, error).into())
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: Request) -> io::Result<T> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::new(TcpStream::connect(&self.address).await?)?,
        };
        connection.write(request).await?;
        let response = connection.read().await?;
        self.connection = Some(connection);
        Ok(response)
    }
}

impl RaftNetwork<Types> for Client {
    async fn vote(&mut self, rpc: VoteRequest<u128>, _: RPCOption) -> RpcResult<VoteResponse<u128>> {
        self.call(Request::Vote(rpc)).await
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u128>> {
        self.call(Request::Append(rpc)).await
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<u128>, InstallSnapshotError> {
        self.call(Request::Chunk(rpc)).await
    }
}

/// Passes the peers' RPCs to `raft`, until the runtime shuts down.
pub(crate) async fn serve(listener: TcpListener, raft: Raft) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(answer(Connection::new(stream)?, raft.clone()));
    }
}

async fn answer(mut connection: Connection, raft: Raft) -> io::Result<()> {
    loop {
        match connection.read().await? {
            Request::Vote(rpc) => connection.write(raft.vote(rpc).await).await?,
            Request::Append(rpc) => connection.write(raft.append_entries(rpc).await).await?,
            Request::Chunk(rpc) => connection.write(raft.install_snapshot(rpc).await).await?,
        }
    }
}

struct Connection {
    stream: BufReader<TcpStream>,
    outgoing: Vec<u8>,
    /// Only grows, so that it is not zeroed for each message.
    incoming: Vec<u8>,
}

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ_BUFFER_SIZE, stream);
        Ok(Self { stream, outgoing: vec![0; READ_BUFFER_SIZE], incoming: Vec::new() })
    }

    async fn write(&mut self, message: impl Serialize) -> io::Result<()> {
        // postcard is fastest when it writes into a slice.
        let size = loop {
            match postcard::to_slice(&message, &mut self.outgoing[LENGTH_SIZE..]).map(|body| body.len()) {
                Ok(size) => break size,
                Err(postcard::SerializerError::PushError(postcard::BufferFull)) => {
                    self.outgoing.resize(2 * self.outgoing.len(), 0);
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        };
        let length = u32::try_from(size).map_err(io::Error::other)?;
        self.outgoing[..LENGTH_SIZE].copy_from_slice(&length.to_le_bytes());
        self.stream.write_all(&self.outgoing[..LENGTH_SIZE + size]).await
    }

    async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let size = self.stream.read_u32_le().await? as usize;
        if size > MESSAGE_SIZE_MAX {
            return Err(io::Error::other(format!("a message of {size} bytes exceeds the limit")));
        }
        self.incoming.resize(size.max(self.incoming.len()), 0);
        let body = &mut self.incoming[..size];
        self.stream.read_exact(body).await?;
        postcard::from_bytes(body).map_err(io::Error::other)
    }
}
