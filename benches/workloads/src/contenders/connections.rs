//! Opens the byte streams of the tokio contenders. TCP sockets have `TCP_NODELAY`.

use std::net::{self, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{Endpoint, EndpointConfig, TokioRuntime};
use rcgen::{CertificateParams, CertifiedKey, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CipherSuite, ClientConfig, ConnectionCommon, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::job::Provider;
use crate::testbed::{End, Testbed, spawn_task};

/// The library that encrypts for rustls, tonic and quinn. A process runs one window, so it has one provider.
static PROVIDER: OnceLock<CryptoProvider> = OnceLock::new();

pub(super) fn select_provider(provider: Provider) -> Result<()> {
    ensure!(Provider::BUILT.contains(&provider), "this build lacks the feature `{}`", provider.name());
    PROVIDER.get_or_init(|| match provider {
        #[cfg(feature = "aws-lc")]
        Provider::AwsLc => rustls::crypto::aws_lc_rs::default_provider(),
        #[expect(deprecated, reason = "ring is one of the contenders")]
        _ => ring::default_provider(),
    });
    Ok(())
}

pub(super) const SERVER_NAME: &str = "replica";

/// Creates a self-signed certificate for [`SERVER_NAME`]. It names its curve, P-256, because rcgen's default
/// is the much slower P-384.
pub(super) fn new_identity() -> Result<CertifiedKey<KeyPair>> {
    let signing_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let cert = CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&signing_key)?;
    Ok(CertifiedKey { cert, signing_key })
}

/// The size of every buffer of [`Protocol::TunedTls`]. By default the codec buffers 8 KiB, and rustls buffers
/// 64 KiB for writing and reads 4 KiB at a time.
pub(super) const TUNED_BUFFER_SIZE: usize = 256 << 10;

/// Lets rustls encrypt a full buffer, and the message that overfilled it, before it writes to the socket.
pub(super) const TUNED_WRITE_LIMIT: usize = 2 * TUNED_BUFFER_SIZE;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Tls,
    /// AES-128-GCM in place of the default AES-256-GCM, and large buffers in the codec, in rustls and below
    /// it.
    TunedTls,
    Quic,
}

impl Protocol {
    pub(super) fn provider(self) -> CryptoProvider {
        let mut provider = PROVIDER.get().expect("a window selects its provider first").clone();
        if self == Self::TunedTls {
            provider.cipher_suites.retain(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
        }
        provider
    }

    /// Returns a server's configuration with a new certificate, and that certificate.
    pub(super) fn server_config(self) -> Result<(ServerConfig, CertificateDer<'static>)> {
        let identity = new_identity()?;
        let certificate = identity.cert.der().clone();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(self.provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], key)?;
        Ok((config, certificate))
    }

    /// Returns the configuration of a client that trusts `certificate`.
    pub(super) fn client_config(self, certificate: CertificateDer<'static>) -> Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(certificate)?;
        Ok(ClientConfig::builder_with_provider(self.provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth())
    }
}

/// A TCP connection, or a bidirectional QUIC stream.
pub(super) struct Connection {
    pub(super) read: Box<dyn AsyncRead + Send + Unpin>,
    pub(super) write: Box<dyn AsyncWrite + Send + Unpin>,
}

impl Connection {
    fn split(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self { read: Box::new(read), write: Box::new(write) }
    }
}

/// What a client needs to connect to a running server.
pub(super) struct Server {
    testbed: Testbed,
    protocol: Protocol,
    address: SocketAddr,
    certificate: CertificateDer<'static>,
}

impl Server {
    /// Starts a thread on the receiving end, which runs `serve` in a task for each connection.
    pub(super) fn start<F: Future<Output = Result<()>> + Send + 'static>(
        testbed: &Testbed,
        protocol: Protocol,
        serve: impl Fn(Connection) -> F + Send + Sync + 'static,
    ) -> Result<Self> {
        let (config, certificate) = protocol.server_config()?;
        let serve = move |connection| spawn_task(serve(connection));
        let address;
        if protocol == Protocol::Quic {
            let config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(config)?));
            let socket = testbed.bind(End::Receiver, UdpSocket::bind)?;
            address = socket.local_addr()?;
            testbed.spawn_async(End::Receiver, accept_quic(socket, config, serve));
        } else {
            let tls = TlsAcceptor::from(Arc::new(config));
            let listener = testbed.bind(End::Receiver, net::TcpListener::bind)?;
            address = listener.local_addr()?;
            testbed.spawn_async(End::Receiver, accept_tcp(listener, protocol, tls, serve));
        }
        Ok(Self { testbed: testbed.clone(), protocol, address, certificate })
    }

    /// Opens `count` TCP connections, or `count` streams of one QUIC connection in order of falling priority.
    pub(super) async fn connect(&self, count: u16) -> Result<Vec<Connection>> {
        let config = self.protocol.client_config(self.certificate.clone())?;
        let mut connections = Vec::new();
        if self.protocol == Protocol::Quic {
            let socket = self.testbed.bind(End::Sender, UdpSocket::bind)?;
            let endpoint = Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))?;
            let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config)?));
            let connection = endpoint.connect_with(config, self.address, SERVER_NAME)?.await?;
            for index in 0..count {
                let (write, read) = connection.open_bi().await?;
                write.set_priority(-i32::from(index))?;
                connections.push(Connection { read: Box::new(read), write: Box::new(write) });
            }
            return Ok(connections);
        }

        let tls = TlsConnector::from(Arc::new(config));
        for _ in 0..count {
            let stream = TcpStream::connect(self.address).await?;
            stream.set_nodelay(true)?;
            let name = SERVER_NAME.try_into()?;
            connections.push(match self.protocol {
                Protocol::Tcp => Connection::split(stream),
                Protocol::TunedTls => {
                    let stream = BufReader::with_capacity(TUNED_BUFFER_SIZE, stream);
                    Connection::split(tls.connect_with(name, stream, |tls| raise_write_limit(tls)).await?)
                }
                _ => Connection::split(tls.connect(name, stream).await?),
            });
        }
        Ok(connections)
    }
}

pub(super) fn raise_write_limit<Side>(tls: &mut ConnectionCommon<Side>) {
    tls.set_buffer_limit(Some(TUNED_WRITE_LIMIT));
}

async fn accept_tcp(
    listener: net::TcpListener,
    protocol: Protocol,
    tls: TlsAcceptor,
    serve: impl Fn(Connection),
) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        serve(match protocol {
            Protocol::Tcp => Connection::split(stream),
            Protocol::TunedTls => {
                let stream = BufReader::with_capacity(TUNED_BUFFER_SIZE, stream);
                Connection::split(tls.accept_with(stream, |tls| raise_write_limit(tls)).await?)
            }
            _ => Connection::split(tls.accept(stream).await?),
        });
    }
}

async fn accept_quic(
    socket: UdpSocket,
    config: quinn::ServerConfig,
    serve: impl Fn(Connection),
) -> Result<()> {
    let endpoint = Endpoint::new(EndpointConfig::default(), Some(config), socket, Arc::new(TokioRuntime))?;
    let connection = endpoint.accept().await.context("the endpoint closed")?.await?;
    loop {
        let (write, read) = connection.accept_bi().await?;
        serve(Connection { read: Box::new(read), write: Box::new(write) });
    }
}
