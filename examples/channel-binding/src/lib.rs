//! Runs the replink handshake inside a TLS 1.3 session and binds it to that session.
//!
//! TLS encrypts the connection and authenticates a certificate. The replink handshake authenticates a
//! replica. Without a binding, an attacker with a certificate that the dialer trusts could terminate TLS
//! towards both ends and relay everything, including the handshake. Each end therefore passes its session's
//! exporter value ([`binding`]) to the handshake. A relay has two sessions with different values,
//! so the MACs that the two ends compute do not match.
//!
//! The ends pass that value to [`replink_tokio::initiate_bound`] and [`replink_tokio::accept_bound`]. The
//! link that those return sends and answers pings, and says goodbye. [`tls`] only sets up rustls.

pub mod tls;

use std::sync::Arc;

use replink_tokio::transport::handshake::{App, ChannelBinding, Key, KeyRing, Local, Secret, cluster_id};
use replink_tokio::transport::{Endpoint, EndpointSettings, incarnation};
use replink_tokio::{ReplicaId, StreamEndpoint};

use crate::tls::Stream;

/// Any error. The example prints it and exits.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The exporter label of RFC 9266's `tls-exporter` channel binding. The context is empty.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Returns the channel binding for the replink handshake: the exporter value of the session in `stream`. Only
/// the session's two ends know it, and it must stay secret.
///
/// # Errors
///
/// rustls fails only before the TLS handshake is complete.
pub fn binding(stream: &Stream) -> Result<ChannelBinding, Failure> {
    let value = match stream {
        Stream::Client(client) => {
            client.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, Some(&[]))
        }
        Stream::Server(server) => {
            server.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, Some(&[]))
        }
    };
    Ok(ChannelBinding::TlsExporter(value?))
}

/// Creates the endpoint of replica `replica` in a three-replica cluster that shares `secret`.
///
/// # Errors
///
/// Fails if the secret is too short or the OS random source fails.
pub fn endpoint(replica: u8, secret: &[u8]) -> Result<StreamEndpoint, Failure> {
    let app = App::default();
    let key = Key::derive(&app, &Secret::new(secret.to_vec())?);
    let ring = Arc::new(KeyRing::new(key, []));
    let local =
        Local::new(app, cluster_id("orders"), ReplicaId(replica)).release(1).incarnation(incarnation()?);
    let roster = (0..3).map(ReplicaId).collect();
    Ok(Endpoint::new(EndpointSettings::new(local, Some(ring), roster))?.into())
}
