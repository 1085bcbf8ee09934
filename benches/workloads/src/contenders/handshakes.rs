//! Opens one connection after another. Both ends authenticate, agree on a key, and pass one byte.
//!
//! The ends take turns, so they share a task. The rate then reflects their CPU time, and no thread's wake-up.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use futures_util::future::{join, try_join};
use replink_tokio::{StreamEndpoint, accept, initiate};
use replink_transport::frame::{Command, GenericHeader};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, HandshakeKind, NamedGroup, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::connections::{Protocol, SERVER_NAME, new_identity};
use super::replicas::{self, RECEIVER};
use crate::job::{Tuning, Workload};
use crate::meter::METER;
use crate::testbed::{End, Testbed};

pub(super) fn start_replink(testbed: &Testbed, tuning: Tuning) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, Workload::Handshake, tuning)?;
    testbed.spawn_async(End::Sender, open_links(sender.endpoint()?, receivers[0].endpoint()?));
    Ok(())
}

/// Each end presents a P-256 certificate, and no session is resumed. Of the providers, only aws-lc has
/// ML-KEM.
pub(super) fn start_mutual_tls(testbed: &Testbed, protocol: Protocol, tuning: Tuning) -> Result<()> {
    let mut provider = protocol.provider();
    let has_hybrid = provider.kx_groups.iter().any(|group| group.name() == NamedGroup::X25519MLKEM768);
    let wanted =
        if has_hybrid && !tuning.x25519_only { NamedGroup::X25519MLKEM768 } else { NamedGroup::X25519 };
    provider.kx_groups.retain(|group| group.name() == wanted);
    let provider = Arc::new(provider);

    let identity = new_identity()?;
    let certificate = identity.cert.der();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;

    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots.clone())
        .with_client_auth_cert(vec![certificate.clone()], key.clone_key())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build()?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate.clone()], key)?;
    server.send_tls13_tickets = 0;
    testbed.spawn_async(End::Sender, open_sessions(Arc::new(client).into(), Arc::new(server).into()));
    Ok(())
}

async fn open_links(client: StreamEndpoint, server: StreamEndpoint) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    loop {
        let [dialed, accepted] = socket_pair(&listener).await?;
        let handshake = join(initiate(&client, dialed, RECEIVER), accept(&server, accepted));
        let (dialed, accepted) = Box::pin(handshake).await;
        let mut dialed = dialed?;
        let mut accepted = accepted?;
        ensure!(dialed.is_sealed(), "the link is not encrypted");
        accepted.send(&GenericHeader::new(dialed.cluster(), Command::PREPARE, 1), "1").await?;
        dialed.receive().await?;
        METER.advance();
    }
}

async fn open_sessions(connector: TlsConnector, acceptor: TlsAcceptor) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    loop {
        let [dialed, accepted] = socket_pair(&listener).await?;
        let connecting = connector.connect(SERVER_NAME.try_into()?, dialed);
        let (mut dialed, mut accepted) = try_join(connecting, acceptor.accept(accepted)).await?;
        let kind = dialed.get_ref().1.handshake_kind();
        ensure!(kind == Some(HandshakeKind::Full), "expected a full handshake, but it was {kind:?}");
        accepted.write_u8(1).await?;
        accepted.flush().await?;
        dialed.read_u8().await?;
        METER.advance();
    }
}

/// Returns the dialing and the accepting end of a new connection.
async fn socket_pair(listener: &TcpListener) -> Result<[TcpStream; 2]> {
    let dialed = TcpStream::connect(listener.local_addr()?).await?;
    let (accepted, _) = listener.accept().await?;
    dialed.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    Ok([dialed, accepted])
}
