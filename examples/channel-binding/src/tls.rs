//! TLS 1.3 sessions, with self-signed certificates that are generated at startup.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Failure;

/// The server name in the example's certificates.
pub const NAME: &str = "localhost";

/// How long a TLS handshake may take. replink's own timeout starts only after it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Either end of a TLS session.
pub type Stream = tokio_rustls::TlsStream<TcpStream>;

/// Runs the client's side of the TLS handshake.
///
/// # Errors
///
/// Fails if the handshake fails or times out.
pub async fn connect(socket: TcpStream, config: Arc<ClientConfig>) -> Result<Stream, Failure> {
    socket.set_nodelay(true)?;
    let handshake = TlsConnector::from(config).connect(ServerName::try_from(NAME)?, socket);
    Ok(timeout(HANDSHAKE_TIMEOUT, handshake).await??.into())
}

/// Runs the server's side of the TLS handshake.
///
/// # Errors
///
/// Fails if the handshake fails or times out.
pub async fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> Result<Stream, Failure> {
    socket.set_nodelay(true)?;
    let handshake = TlsAcceptor::from(config).accept(socket);
    Ok(timeout(HANDSHAKE_TIMEOUT, handshake).await??.into())
}

/// A self-signed certificate for [`NAME`] and the server configuration that presents it.
#[derive(Debug)]
pub struct Identity {
    certificate: CertificateDer<'static>,
    server: Arc<ServerConfig>,
}

impl Identity {
    /// Generates a key and a certificate.
    ///
    /// # Errors
    ///
    /// Fails if the OS random source fails.
    pub fn generate() -> Result<Self, Failure> {
        let generated = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
        let certificate = generated.cert.der().clone();
        let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
        let provider = provider();
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], key.into())?;
        Ok(Self { certificate, server: Arc::new(server) })
    }

    /// Returns the server configuration.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }
}

/// Returns a client configuration that trusts exactly these certificates.
///
/// # Errors
///
/// Fails if rustls rejects a certificate as a trust anchor.
pub fn client(trusted: &[&Identity]) -> Result<Arc<ClientConfig>, Failure> {
    let mut roots = RootCertStore::empty();
    for identity in trusted {
        roots.add(identity.certificate.clone())?;
    }
    let provider = provider();
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(client))
}

/// ring is quick to build, but has no post-quantum key exchange. For that, use the provider in `aws_lc_rs`.
#[expect(deprecated, reason = "aws-lc takes minutes to build")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
