//! [`Lane`]: the links to one peer on one lane.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Instant;

use replink_handshake::Peer;

use crate::live::renewal::has_goodbye;
use crate::mesh::LinkId;
use crate::node::LinkStats;

#[derive(Default)]
pub(super) struct Lane {
    /// The oldest is first. A link stays until it has ended, and the server has taken its last frame.
    pub(super) links: Vec<Entry>,
    /// When the peer last showed liveness, on any link.
    pub(super) heard_at: Option<Instant>,
}

pub(super) struct Entry {
    pub(super) stats: LinkStats,
    /// When the handshake began.
    pub(super) began: Instant,
    pub(super) up_since: Instant,
    pub(super) phase: Phase,
    /// Whether the link takes part in renewals.
    pub(super) renews: bool,
    /// Whether the server may still receive frames from the link.
    pub(super) is_delivering: bool,
    /// Set when a replacement is up. The link's task reads it without a lock.
    pub(super) is_replaced: Arc<AtomicBool>,
    /// Wakes the link's task.
    pub(super) task: Option<Waker>,
}

/// What a link has last reported of itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Open,
    /// It is open, and this end should dial a replacement.
    Due,
    /// It accepts no more frames, and writes those that it has.
    Closing,
    /// It writes nothing more.
    Written,
    /// Its traffic is in the totals.
    Ended,
}

impl Entry {
    /// Returns whether a link with `peer` would be a renewal of this one. Both must be able to say goodbye, to the same process.
    fn is_renewed_by(&self, peer: &Peer) -> bool {
        self.renews
            && has_goodbye(&self.stats.peer)
            && has_goodbye(peer)
            && self.stats.peer.incarnation == peer.incarnation
    }
}

impl Lane {
    /// Returns the link on which the server sends: the newest that accepts frames.
    pub(super) fn current(&self) -> Option<&Entry> {
        self.links.iter().rev().find(|link| {
            matches!(link.phase, Phase::Open | Phase::Due) && !link.is_replaced.load(Ordering::Relaxed)
        })
    }

    pub(super) fn needs_link(&self) -> bool {
        self.current().is_none_or(|link| link.phase == Phase::Due)
    }

    pub(super) fn entry(&mut self, id: LinkId) -> Option<&mut Entry> {
        self.links.iter_mut().find(|link| link.stats.link == id)
    }

    /// Returns the links that a new link with `peer` renews.
    pub(super) fn renewed_by<'a>(&'a self, peer: &'a Peer) -> impl Iterator<Item = &'a Entry> {
        self.links.iter().filter(|link| link.is_renewed_by(peer))
    }

    /// Returns the links that `id` has renewed, and that have not finished.
    pub(super) fn before<'a>(&'a self, id: LinkId, peer: &'a Peer) -> impl Iterator<Item = &'a Entry> {
        self.renewed_by(peer).filter(move |link| link.stats.link.0 < id.0)
    }

    /// Returns whether `id` is the newest link of its process, and one that it has renewed still writes.
    pub(super) fn writes_before_newest(&self, id: LinkId, peer: &Peer) -> bool {
        self.renewed_by(peer).all(|link| link.stats.link.0 <= id.0)
            && self.before(id, peer).any(|link| !matches!(link.phase, Phase::Written | Phase::Ended))
    }

    /// Returns whether a link that `id` has renewed may still deliver a frame (C-3).
    pub(super) fn holds_back(&self, id: LinkId, peer: &Peer) -> bool {
        self.before(id, peer).any(|link| link.is_delivering)
    }

    pub(super) fn remove_finished(&mut self) {
        self.links.retain(|link| link.phase != Phase::Ended || link.is_delivering);
    }
}
