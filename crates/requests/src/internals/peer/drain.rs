//! [`Drain`]: whether the links to a peer are being emptied, and how many items were lost meanwhile (M-11).
//!
//! All peers drain during a pause or a shutdown. A single peer drains when it is removed from the roster.

use crate::internals::base::Phase;
use crate::internals::context::Context;
use crate::internals::lanes::Lanes;
use crate::internals::session::Session;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Membership {
    Member,
    /// The peer is not in the roster, and its links drain.
    #[default]
    Removed,
    /// The links of the removed peer have drained, and the node may close them.
    Released,
}

/// The default is that of a peer that is not in the roster.
#[derive(Debug, Default)]
pub(super) struct Drain {
    membership: Membership,
    /// The number of items that were lost since the last drain began.
    lost: u64,
}

impl Drain {
    #[inline]
    pub(super) fn is_member(&self) -> bool {
        self.membership == Membership::Member
    }

    #[inline]
    pub(super) fn is_active(&self, cx: &Context) -> bool {
        cx.phase() != Phase::Running || !self.is_member()
    }

    /// Handles a change of the peer's membership.
    pub(super) fn set_member(&mut self, is_member: bool, cx: &Context) {
        self.membership = if is_member { Membership::Member } else { Membership::Removed };
        // The losses of a pause or a shutdown that is in progress must still be reported.
        if cx.phase() == Phase::Running {
            self.lost = 0;
        }
    }

    /// Handles a new link. If the peer is not a member, that link must drain and be released too.
    pub(super) fn handle_up(&mut self) {
        if self.membership == Membership::Released {
            self.membership = Membership::Removed;
        }
    }

    /// Handles the end of the drain. If the peer was removed, lets the node close its links.
    pub(super) fn handle_drained(&mut self, lanes: &Lanes, cx: &Context) {
        if self.membership == Membership::Removed {
            self.membership = Membership::Released;
            // A lane without a session may now belong to another shard, which has its own items to deliver.
            for lane in lanes.all().iter().filter(|lane| lane.session().is_some()) {
                cx.host().release(lanes.peer(), lane.index());
            }
        }
    }

    pub(super) fn count_lost(&mut self, items: u64, cx: &Context) {
        if self.is_active(cx) {
            self.lost += items;
        }
    }

    /// Forgets what earlier drains have lost, unless the drain of a removed peer is still in progress.
    pub(super) fn forget_losses(&mut self, lanes: &Lanes) {
        if self.is_member() || lanes.sessions().next().is_none() {
            self.lost = 0;
        }
    }

    /// Returns the number of items that the last drain has not delivered for certain.
    pub(super) fn undelivered(&self, lanes: &Lanes, cx: &Context) -> u64 {
        let unconfirmed =
            if self.is_active(cx) { lanes.sessions().map(Session::unconfirmed).sum() } else { 0 };
        self.lost + unconfirmed
    }

    /// Returns whether the peer has confirmed everything on every lane, and is ready for a hand-off if one follows.
    pub(super) fn poll_confirmed(lanes: &mut Lanes, cx: &Context) -> bool {
        let mut is_confirmed = true;
        // The loop does not stop early, so that every lane asks for its confirmation in the same round trip.
        for session in lanes.sessions_mut() {
            is_confirmed &= session.poll_confirmed();
            is_confirmed &= !cx.phase().is_handing_off() || session.is_peer_ready_for_hand_off();
        }
        is_confirmed
    }
}
