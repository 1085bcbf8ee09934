//! Spells protocol values the same way in events, reports and metrics.

use replink_transport::frame::Version;
use replink_transport::handshake::Peer;
pub(crate) use replink_transport::internals::failures::status_name;

/// Formats a peer's incarnation. Returns `None` for version 1, whose handshake carries none.
pub(crate) fn incarnation_text(peer: &Peer) -> Option<String> {
    (peer.version == Version::V2).then(|| format!("{:016x}", peer.incarnation))
}
