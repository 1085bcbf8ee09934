//! [`To`]: where a frame goes, and which link that is now.

use replink_frame::ReplicaId;

use super::shared::routes::{Route, Routes};
use crate::os::driver::Socket;
use crate::proto::mesh::LinkId;
use crate::proto::peer_lane::PeerLane;

/// The destination of a frame: a replica, and optionally a lane.
///
/// # Examples
///
/// ```
/// use replink_transport::frame::ReplicaId;
/// use replink_transport::node::To;
///
/// let follower = ReplicaId(1);
/// let votes: To = follower.into(); // On the sender's default lane.
/// let snapshots: To = (follower, 1).into();
/// # let _ = (votes, snapshots);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct To {
    peer: ReplicaId,
    /// `None` for the sender's default lane.
    lane: Option<u16>,
    /// If set, only this link or one that has inherited from it may carry the frame.
    pub(super) reply_link: Option<LinkId>,
}

impl To {
    /// Addresses a reply, given the `link`, `peer` and `lane` of an [`Event::Frame`](super::Event::Frame).
    ///
    /// If `link` is renewed, the reply uses the new link, for at least eight renewals after the frame was
    /// taken. It is never sent to a peer that has restarted. Once the lane has a link that cannot carry
    /// it, it is refused with [`SendCause::StaleReply`](crate::codec::SendCause::StaleReply).
    #[inline]
    pub fn back(link: LinkId, peer: ReplicaId, lane: u16) -> Self {
        Self { peer, lane: Some(lane), reply_link: Some(link) }
    }

    #[inline]
    pub(super) fn target(self, default_lane: u16) -> PeerLane {
        PeerLane { peer: self.peer, lane: self.lane.unwrap_or(default_lane) }
    }

    /// Locks the route to the link that this refers to now.
    #[expect(clippy::inline_always, reason = "otherwise each frame costs about 40 more instructions")]
    #[inline(always)]
    pub(super) fn route<S: Socket>(self, routes: &Routes<S>, default_lane: u16) -> Route<'_, S> {
        let target = self.target(default_lane);
        let mut route = routes.read(target);
        if route.link().is_none() && self.lane.is_none() {
            drop(route); // No route may be locked twice.
            // H-13, H-12: some peers have only lane 0, whatever the sender's default lane is.
            route = routes.read_with_fallback(target);
        }
        route.filter(|link| self.reply_link.is_none_or(|id| link.is_or_succeeds(id)))
    }

    /// Returns whether this is a reply, and its lane has a link that cannot carry it.
    pub(super) fn is_stale<S: Socket>(self, routes: &Routes<S>) -> bool {
        let (Some(reply_link), Some(lane)) = (self.reply_link, self.lane) else { return false };
        let route = routes.read(PeerLane { peer: self.peer, lane });
        route.link().is_some_and(|link| !link.is_or_succeeds(reply_link))
    }
}

impl From<ReplicaId> for To {
    /// Addresses a replica on the sender's [default lane](super::Shard::lane).
    #[inline]
    fn from(peer: ReplicaId) -> Self {
        Self { peer, lane: None, reply_link: None }
    }
}

impl From<(ReplicaId, u16)> for To {
    /// Addresses a replica on the given lane.
    #[inline]
    fn from((peer, lane): (ReplicaId, u16)) -> Self {
        Self { peer, lane: Some(lane), reply_link: None }
    }
}
