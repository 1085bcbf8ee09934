//! [`WrittenLinks`]: replaced links whose last frames are still in their sockets.

use std::time::Instant;

use crate::proto::live::drain::ACKNOWLEDGED_CHECK_INTERVAL;
use crate::proto::mesh::LinkId;

/// The links whose owners have written and read everything. Control tells the mesh of their end only once the
/// peer's host has acknowledged their frames, because closing the socket earlier could lose those (D-14). No
/// operation completes at that moment, so control checks them periodically.
#[derive(Default)]
pub(super) struct WrittenLinks {
    links: Vec<LinkId>,
    next_check: Option<Instant>,
}

impl WrittenLinks {
    pub(super) fn insert(&mut self, link: LinkId, now: Instant) {
        self.links.push(link);
        self.next_check.get_or_insert(now + ACKNOWLEDGED_CHECK_INTERVAL);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.next_check
    }

    /// Removes and returns all links, if it is time to check them.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<LinkId> {
        self.next_check.take_if(|due| *due <= now).map_or_default(|_| std::mem::take(&mut self.links))
    }
}
