//! Spells protocol values the same way in events, reports and metrics.

use replink_transport::frame::{Status, Version};
use replink_transport::handshake::Peer;

/// Formats a peer's incarnation. Returns `None` for version 1, whose handshake carries none.
pub(crate) fn incarnation_text(peer: &Peer) -> Option<String> {
    (peer.version == Version::V2).then(|| format!("{:016x}", peer.incarnation))
}

/// Returns the name of `status`, or `status_N` if the code is unknown.
pub(crate) fn status_name(status: Status) -> String {
    status.name().map_or_else(|| format!("status_{}", status.0), str::to_owned)
}
