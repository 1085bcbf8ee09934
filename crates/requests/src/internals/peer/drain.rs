//! [`Drain`]: whether the links to a peer are being emptied, and how many items were lost meanwhile (M-11).
//!
//! All peers drain during a pause or a shutdown. A single peer drains when it is removed from the roster.

use std::time::Instant;

use super::round::Round;
use crate::internals::base::{Phase, Stage};
use crate::internals::calls::Conversations;
use crate::internals::context::Context;
use crate::internals::lanes::{Lane, Lanes};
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
    round: Round,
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

    // Pauses and shutdowns.

    /// Handles the start of a phase.
    pub(super) fn begin_round(&mut self, lanes: &mut Lanes, cx: &Context, now: Instant) {
        self.round = Round::begin(cx);
        self.limit_queues(lanes, cx, now);
    }

    pub(super) fn is_round_done(&self) -> bool {
        self.round == Round::Done
    }

    /// Advances the round, and sets the timers on which [`Drain::has_finished`] depends. A flush must follow.
    pub(super) fn advance(
        &mut self,
        lanes: &mut Lanes,
        conversations: &Conversations,
        cx: &mut Context,
        now: Instant,
    ) {
        self.round.advance(lanes, conversations, cx);
        self.limit_queues(lanes, cx, now);
        self.round.advance(lanes, conversations, cx); // The round does not wait for the senders that a limit keeps out.
        if let Phase::Pausing(stage) = cx.phase()
            && stage != Stage::Answer
        {
            lanes.sessions_mut().for_each(|session| session.watch(cx, now));
            if now < cx.pause().halfway() {
                cx.wake_at(cx.pause().halfway());
            }
            let patience_end = patience_end(lanes, cx);
            if stage == Stage::Announce && cx.input_time(now) < patience_end {
                cx.wake_at(patience_end);
            }
        }
    }

    /// Applies backpressure near the end of a pause. An application that sends without pause would otherwise
    /// refill the queues that the pause has emptied, and the hand-off would lose those items.
    #[cold]
    pub(super) fn limit_queues(&self, lanes: &mut Lanes, cx: &Context, now: Instant) {
        let is_ending = match cx.phase() {
            // Until then, the answer to a request may depend on what the application sends.
            Phase::Pausing(Stage::Quiet) => self.round >= Round::Queues,
            Phase::Pausing(Stage::Announce | Stage::Answer) => true,
            Phase::Paused => cx.pause().precedes_hand_off,
            _ => false,
        };
        // A slow link may need the rest of the time for the items that are queued already.
        let is_late = matches!(cx.phase(), Phase::Pausing(_)) && cx.pause().halfway() <= now;
        for session in lanes.sessions_mut() {
            let support = session.support();
            let outbox = session.outbox_mut();
            outbox.lift_limits();
            if is_ending || is_late {
                outbox.limit_to_credit(support);
            }
            if is_ending {
                outbox.exclude_bulk();
            }
        }
    }

    /// Returns whether the pause need not stay in `stage` for this peer (M-55, M-58).
    pub(super) fn has_finished(
        &self,
        stage: Stage,
        lanes: &Lanes,
        conversations: &Conversations,
        cx: &Context,
        now: Instant,
    ) -> bool {
        // The ping of one lane may wait behind the bytes of another, because they share a path.
        let is_stalled =
            lanes.sessions().any(Session::is_stalled) && !lanes.sessions().any(Session::is_catching_up);
        let is_serving = conversations.is_serving(&(..));
        let must_keep_reading = lanes.all().iter().any(Lane::must_keep_reading);
        let has_unsent_items = lanes.sessions().any(|session| session.outbox().has_accepted());
        let is_clear = !is_serving && !must_keep_reading && !has_unsent_items;
        match stage {
            Stage::Backlog | Stage::Quiet | Stage::Announce if is_stalled && cx.pause().halfway() <= now => {
                true
            }
            // This stage delays no other peer, so it waits for a stalled one as long as that may lack
            // anything.
            Stage::Backlog if is_stalled => {
                is_clear
                    && conversations.is_idle()
                    && lanes.sessions().all(|session| session.lost_with_link() == 0)
            }
            Stage::Quiet | Stage::Announce if is_stalled && is_clear => true,
            Stage::Backlog | Stage::Quiet => self.is_round_done(),
            Stage::Announce if patience_end(lanes, cx) <= cx.input_time(now) => !must_keep_reading,
            Stage::Announce => {
                self.is_round_done() && is_clear && lanes.sessions().all(Session::is_ready_for_hand_off)
            }
            // An older request has had most of the grace period.
            Stage::Answer => !conversations.is_serving(&(cx.pause().first_token..)),
        }
    }
}

/// Returns when the peer has kept the others waiting for long enough in the current stage.
fn patience_end(lanes: &Lanes, cx: &Context) -> Instant {
    cx.pause().stage_began + lanes.sessions().map(Session::patience).max().unwrap_or_default()
}
