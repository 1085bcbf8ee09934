//! [`Parked`]: the ordered and urgent items that arrive while their sender counts as down (M-60).
//!
//! A peer with more shards than this replica sends such items on several lanes, but only this end's main lane
//! decides whether the peer is up. The application must get each item between a `PeerUp` and a `PeerDown`, or
//! it could not tell where a gap is. Parked items keep their credit, which bounds them.

use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use crate::internals::context::Context;
use crate::internals::recv::{Arrival, Content};
use crate::internals::wire::Class;

/// How long items wait for the main lane to come up.
const PARK_MAX: Duration = Duration::from_millis(250);

const CLASSES: [Class; 2] = [Class::Ordered, Class::Urgent];

#[derive(Debug, Default)]
pub(super) struct Parked {
    items: Vec<Arrival>,
    /// When the wait ends, if there are items.
    until: Option<Instant>,
}

/// The ends of a peer's queues in the inbox.
#[derive(Clone, Copy)]
pub(super) struct InboxEnd([usize; 2]);

impl InboxEnd {
    pub(super) fn of(peer: ReplicaId, cx: &Context) -> Self {
        Self(CLASSES.map(|class| cx.inbox().count(peer, class)))
    }
}

impl Parked {
    /// Parks the items that have joined the inbox behind `end`.
    pub(super) fn park(&mut self, peer: ReplicaId, end: InboxEnd, cx: &mut Context, now: Instant) {
        for (class, count) in CLASSES.into_iter().zip(end.0) {
            let first_new = self.items.len();
            cx.inbox_mut().withdraw(peer, class, count, &mut self.items);
            self.merge_gap(first_new);
        }
        if !self.items.is_empty() {
            cx.wake_at(*self.until.get_or_insert(now + PARK_MAX));
        }
    }

    /// Removes the item at `index` if it is a gap that follows another in its class. Gaps have no cost, so
    /// only the items between them bound their number.
    fn merge_gap(&mut self, index: usize) {
        let Some(gap) = self.items.get(index).filter(|item| item.content == Content::Gap) else { return };
        let previous = self.items[..index].iter().rfind(|item| item.class == gap.class);
        if previous.is_some_and(|item| item.content == Content::Gap) {
            self.items.remove(index);
        }
    }

    /// Reports the peer as up, and delivers the items behind that report.
    pub(super) fn report_up(&mut self, peer: ReplicaId, cx: &mut Context) {
        cx.inbox_mut().push_up(peer);
        for arrival in std::mem::take(self).items {
            cx.inbox_mut().push(peer, arrival);
        }
    }

    /// Delivers the items of a peer that stays down, between a `PeerUp` and a `PeerDown` of their own.
    pub(super) fn release(&mut self, peer: ReplicaId, cx: &mut Context) {
        if !self.items.is_empty() {
            self.report_up(peer, cx);
            cx.inbox_mut().push_down(peer);
        }
    }

    /// Releases the items if their wait is over. A paused layer sees no link come up, so it does not wait.
    #[inline]
    pub(super) fn handle_timeout(&mut self, peer: ReplicaId, cx: &mut Context, now: Instant) {
        match self.until {
            None => {}
            Some(until) if until <= now || cx.phase().is_paused() => self.release(peer, cx),
            Some(until) => cx.wake_at(until),
        }
    }
}
