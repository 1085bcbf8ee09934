//! The benchmark's tonic transport: one unary gRPC call per request, with the same postcard bodies as the
//! others.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{NamedService, UnaryService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Error, Server};
use tonic::{Request, Response, Status};
use tower_service::Service;

use crate::peers::{CallError, PeerRequest, PeerResponse, Rpc, handle_raft_request};
use crate::types::Raft;

const METHOD: &str = "/replicated_kv.Peers/Ask";

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The RPC client for all other replicas, over HTTP/2.
#[derive(Clone)]
pub(super) struct TonicPeers(Arc<BTreeMap<u64, Channel>>);

impl TonicPeers {
    pub(super) fn new(addresses: &BTreeMap<u64, SocketAddr>) -> Result<Self, Error> {
        let connect = |(&id, address): (&u64, &SocketAddr)| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
            Ok((id, endpoint.connect_lazy()))
        };
        Ok(Self(Arc::new(addresses.iter().map(connect).collect::<Result<_, Error>>()?)))
    }
}

impl Rpc for TonicPeers {
    async fn call(
        &self,
        peer: u64,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, CallError> {
        let body = request.encode().map_err(|_| CallError::NotSent)?;
        let channel = self.0.get(&peer).ok_or(CallError::NotSent)?.clone();
        let call = async move {
            let mut client = tonic::client::Grpc::new(channel);
            client.ready().await.map_err(|_| CallError::NotSent)?;
            let request = Request::new(Bytes::from(body));
            let response = client.unary(request, PathAndQuery::from_static(METHOD), Raw).await;
            response.map(Response::into_inner).map_err(|_| CallError::Lost)
        };
        let body = timeout(time_limit, call).await.map_err(|_| CallError::Lost)??;
        postcard::from_bytes(&body).map_err(|_| CallError::Malformed)
    }
}

/// Serves Raft RPCs until the runtime shuts down.
pub(super) async fn serve(listener: TcpListener, raft: Raft) -> Result<(), Error> {
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    Server::builder().serve_with_incoming(Peers(raft), incoming).await
}

#[derive(Clone)]
struct Peers(Raft);

impl NamedService for Peers {
    const NAME: &'static str = "replicated_kv.Peers";
}

impl Service<http::Request<Body>> for Peers {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Boxed<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = Method(self.0.clone());
        Box::pin(async move { Ok(tonic::server::Grpc::new(Raw).unary(method, request).await) })
    }
}

struct Method(Raft);

impl UnaryService<Bytes> for Method {
    type Response = Bytes;
    type Future = Boxed<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let raft = self.0.clone();
        Box::pin(async move {
            let request: PeerRequest = postcard::from_bytes(&request.into_inner())
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let response = postcard::to_stdvec(&handle_raft_request(&raft, request).await);
            response
                .map(|body| Response::new(body.into()))
                .map_err(|error| Status::internal(error.to_string()))
        })
    }
}

/// A codec that passes bodies through unchanged.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
