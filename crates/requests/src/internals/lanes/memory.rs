//! [`Memory`]: all that a lane remembers of its ended sessions. [`Memory::record`] is where it learns from
//! each.

use crate::internals::session::{Prior, Session};

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Memory {
    /// What the next session may assume until the peer's first status arrives.
    pub(super) prior: Prior,
    /// Whether the next session must begin by telling the peer that items were lost.
    pub(super) must_announce_loss: bool,
    /// Whether a shard of the peer sent its ordered items on this lane, according to the last status that
    /// arrived here.
    pub(crate) was_peers_main: bool,
    /// Whether a session has ended without a `PeerDown` for the application, because the lane seemed to
    /// carry only bulk. If the next status shows that it carries ordered items, the `PeerDown` is due
    /// then (M-38).
    pub(crate) has_unreported_end: bool,
    /// Whether a bulk item of this lane has gone to the inbox since the application last disconnected the
    /// peer.
    pub(super) has_received_bulk: bool,
    /// Whether the next session must announce a loss, because the application may have discarded bulk of
    /// another lane (M-62). Only the main lane has this set.
    pub(crate) has_discarded_bulk: bool,
}

impl Memory {
    pub(super) fn new(is_successor: bool) -> Self {
        Self {
            prior: if is_successor { Prior::Inherited } else { Prior::Unknown },
            must_announce_loss: false,
            was_peers_main: false,
            has_unreported_end: false,
            has_received_bulk: false,
            has_discarded_bulk: false,
        }
    }

    /// Records a session of `lane` whose link has ended.
    pub(super) fn record(&mut self, ended: &Session, lane: u16) {
        let had_status = ended.peer_status().is_some();

        // M-37: in two cases, the peer would not report this loss by itself. It may still expect a hand-off,
        // and take the next session for the successor. Or it never saw this link come up, and has
        // counted this replica as up all along because of lane 0.
        let may_be_unnoticed = !had_status && lane != 0 && ended.is_main_lane() && ended.unconfirmed() > 0;
        self.must_announce_loss = ended.peer_may_expect_successor() || may_be_unnoticed;

        if had_status {
            self.was_peers_main = ended.is_peers_main_lane();
        }
        self.prior = match self.prior {
            _ if had_status => Prior::Statuses,
            // The link ended before a status was overdue, so the peer probably still sends them.
            Prior::Statuses if ended.support().awaits_status() => Prior::Statuses,
            // The peer may have been replaced by a program that sends none.
            _ => Prior::Unknown,
        };
    }
}
