//! The benchmark's tonic transport: two-way gRPC streams over TLS 1.3, on one connection to each peer.

use std::collections::BTreeMap;
use std::future::{self, Ready};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::uri::PathAndQuery;
use rcgen::{CertifiedKey, KeyPair};
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{NamedService, StreamingService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};
use tower_service::Service;

use super::Failure;
use super::pipeline::{Dialer, Messages, answer};
use crate::types::Raft;

const METHOD: &str = "/replicated_kv.Peers/Stream";
const SERVER_NAME: &str = "replica";

/// The certificate and key that all replicas of this process use.
static KEYS: LazyLock<Result<CertifiedKey<KeyPair>, rcgen::Error>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]));

/// The channel to each replica.
#[derive(Clone)]
pub(super) struct TonicDialer(Arc<BTreeMap<u64, Channel>>);

impl TonicDialer {
    pub(super) fn new(addresses: &BTreeMap<u64, SocketAddr>) -> Result<Self, Failure> {
        let certificate = Certificate::from_pem(KEYS.as_ref()?.cert.pem());
        let tls = ClientTlsConfig::new().ca_certificate(certificate).domain_name(SERVER_NAME);
        let connect = |(&id, address): (&u64, &SocketAddr)| {
            let endpoint = Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls.clone())?;
            Ok((id, endpoint.tcp_nodelay(true).connect_lazy()))
        };
        Ok(Self(Arc::new(addresses.iter().map(connect).collect::<Result<_, Failure>>()?)))
    }
}

impl Dialer for TonicDialer {
    async fn open(&self, peer: u64, requests: Messages) -> io::Result<Messages> {
        let mut client = tonic::client::Grpc::new(self.0.get(&peer).ok_or(io::ErrorKind::NotFound)?.clone());
        client.ready().await.map_err(io::Error::other)?;
        // Boxing proves to the compiler that this future is `Send`.
        let call: BoxFuture<'_, _> =
            Box::pin(client.streaming(Request::new(requests), PathAndQuery::from_static(METHOD), Raw));
        Ok(until_error(call.await.map_err(io::Error::other)?.into_inner()))
    }
}

fn until_error(messages: Streaming<Bytes>) -> Messages {
    messages.scan((), |(), message| future::ready(message.ok())).boxed()
}

/// Serves Raft RPCs until the runtime shuts down.
pub(super) async fn serve(listener: TcpListener, raft: Raft) -> Result<(), Failure> {
    let keys = KEYS.as_ref()?;
    let identity = Identity::from_pem(keys.cert.pem(), keys.signing_key.serialize_pem());
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let server = Server::builder().tls_config(ServerTlsConfig::new().identity(identity))?;
    Ok(server.serve_with_incoming(Peers(raft), incoming).await?)
}

#[derive(Clone)]
struct Peers(Raft);

impl NamedService for Peers {
    const NAME: &'static str = "replicated_kv.Peers";
}

impl Service<http::Request<Body>> for Peers {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = Method(self.0.clone());
        Box::pin(async move { Ok(tonic::server::Grpc::new(Raw).streaming(method, request).await) })
    }
}

struct Method(Raft);

impl StreamingService<Bytes> for Method {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let responses = answer(self.0.clone(), until_error(request.into_inner()));
        future::ready(Ok(Response::new(responses.map(Ok).boxed())))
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
