//! [`PeerLane`]: the key that identifies a link's role, across reconnects.

use replink_frame::ReplicaId;
use replink_handshake::{DialTarget, Peer};

/// One lane to one peer. At most one link is up on it at a time, while older ones may still be closing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PeerLane {
    pub(crate) peer: ReplicaId,
    pub(crate) lane: u16,
}

impl From<&Peer> for PeerLane {
    #[inline]
    fn from(peer: &Peer) -> Self {
        Self { peer: peer.replica, lane: peer.lane }
    }
}

impl From<DialTarget> for PeerLane {
    fn from(target: DialTarget) -> Self {
        Self { peer: target.peer, lane: target.lane }
    }
}
