//! A gRPC service of raw bytes, in place of generated code. It has a unary echo and a bidirectional stream.
//!
//! It uses TLS 1.3 with AES-128-GCM, `TCP_NODELAY`, and tonic's default HTTP/2 settings.

use std::future::{self, Ready};
use std::net::{self, SocketAddr};
use std::task::{Context, Poll};

use anyhow::Result;
use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream};
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{StreamingService, UnaryService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{self, Certificate, Channel, ClientTlsConfig, Endpoint, Identity, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};
use tower_service::Service;

use super::connections::{Protocol, SERVER_NAME, new_identity};
use crate::testbed::{End, Testbed};

const ECHO: &str = "/workloads.Replica/Echo";
const EXCHANGE: &str = "/workloads.Replica/Exchange";

/// The server's half of a bidirectional stream.
pub(super) type Responses = BoxStream<'static, Result<Bytes, Status>>;

/// What a client needs to connect to a running server.
pub(super) struct Server {
    address: SocketAddr,
    certificate: Certificate,
}

impl Server {
    /// Starts a thread on the receiving end, which passes each bidirectional stream to `exchange`.
    pub(super) fn start(
        testbed: &Testbed,
        exchange: impl Fn(Streaming<Bytes>) -> Responses + Copy + Send + Sync + 'static,
    ) -> Result<Self> {
        // tonic takes its ciphers from the process's provider. An error means that an earlier server
        // installed it.
        let _ = Protocol::TunedTls.provider().install_default();
        let keys = new_identity()?;
        let identity = Identity::from_pem(keys.cert.pem(), keys.signing_key.serialize_pem());
        let listener = testbed.bind(End::Receiver, net::TcpListener::bind)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        testbed.spawn_async(End::Receiver, async move {
            let incoming = TcpIncoming::from(TcpListener::from_std(listener)?).with_nodelay(Some(true));
            let server =
                transport::Server::builder().tls_config(ServerTlsConfig::new().identity(identity))?;
            Ok(server.serve_with_incoming(Methods(exchange), incoming).await?)
        });
        Ok(Self { address, certificate: Certificate::from_pem(keys.cert.pem()) })
    }

    pub(super) async fn connect(&self) -> Result<Client> {
        let tls = ClientTlsConfig::new().ca_certificate(self.certificate.clone()).domain_name(SERVER_NAME);
        let endpoint = Endpoint::from_shared(format!("https://{}", self.address))?.tls_config(tls)?;
        Ok(Client(tonic::client::Grpc::new(endpoint.tcp_nodelay(true).connect().await?)))
    }
}

/// A connection to a [`Server`]. Its clones share the connection.
#[derive(Clone)]
pub(super) struct Client(tonic::client::Grpc<Channel>);

impl Client {
    pub(super) async fn echo(mut self, request: Bytes) -> Result<Bytes> {
        self.0.ready().await?;
        Ok(self.0.unary(Request::new(request), PathAndQuery::from_static(ECHO), Raw).await?.into_inner())
    }

    /// Opens a bidirectional stream that sends `messages`, and returns the server's half.
    pub(super) fn exchange(
        mut self,
        messages: impl Stream<Item = Bytes> + Send + 'static,
    ) -> impl Future<Output = Result<Streaming<Bytes>>> + Send {
        let request = Request::new(messages);
        async move {
            self.0.ready().await?;
            Ok(self.0.streaming(request, PathAndQuery::from_static(EXCHANGE), Raw).await?.into_inner())
        }
    }
}

/// Routes each call to its method. The field handles bidirectional streams.
#[derive(Clone, Copy)]
struct Methods<F>(F);

impl<F> Service<http::Request<Body>> for Methods<F>
where
    F: Fn(Streaming<Bytes>) -> Responses + Copy + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (methods, mut grpc) = (*self, tonic::server::Grpc::new(Raw));
        Box::pin(async move {
            Ok(match request.uri().path() {
                ECHO => grpc.unary(methods, request).await,
                EXCHANGE => grpc.streaming(methods, request).await,
                path => Status::unimplemented(path).into_http(),
            })
        })
    }
}

impl<F> UnaryService<Bytes> for Methods<F> {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        future::ready(Ok(Response::new(request.into_inner())))
    }
}

impl<F: Fn(Streaming<Bytes>) -> Responses> StreamingService<Bytes> for Methods<F> {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = Ready<Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        future::ready(Ok(Response::new(self.0(request.into_inner()))))
    }
}

/// A codec that passes payloads through unchanged, so that tonic pays for no serialization.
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

    fn encode(&mut self, payload: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&payload);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
