//! The address of a request or reply: link, peer and lane.

use std::fmt;

use replink_frame::ReplicaId;
use replink_transport::mesh::LinkId;

/// A link, with its peer and lane.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[expect(clippy::exhaustive_structs, reason = "these three fields identify a link in every event")]
pub struct Route {
    /// The link's id.
    pub link: LinkId,
    /// The peer's replica id.
    pub peer: ReplicaId,
    /// The link's lane.
    pub lane: u16,
}

impl Route {
    /// Creates a route.
    pub const fn new(link: LinkId, peer: ReplicaId, lane: u16) -> Self {
        Self { link, peer, lane }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to replica {} on lane {}", self.link, self.peer, self.lane)
    }
}
