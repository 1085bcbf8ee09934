//! Runs the replink handshake inside a TLS 1.3 session and binds it to that session.
//!
//! TLS encrypts the connection and authenticates a certificate. The replink handshake authenticates a
//! replica. Without a binding, an attacker with a certificate that the dialer trusts could terminate TLS
//! towards both ends and relay everything, including the handshake. Each end therefore passes its session's
//! exporter value ([`TlsStream::binding`]) to the handshake. A relay has two sessions with different values,
//! so the MACs that the two ends compute do not match.
//!
//! [`tls`] and [`TlsStream`] only set up rustls. [`link`] is the code that an embedder writes to drive the
//! handshake ([`exchange`](replink_transport::exchange)) and the codecs over its own stream type.

pub mod link;
mod stream;
pub mod tls;

pub use stream::TlsStream;

/// Any error. The example prints it and exits.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
