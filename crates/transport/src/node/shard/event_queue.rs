//! [`EventQueue`]: the events other than frames that the embedder has yet to take.

use std::collections::VecDeque;

use crate::membership::MembershipEvent;
use crate::node::event::Event;
use crate::proto::mesh::LinkId;
use crate::proto::peer_lane::PeerLane;
use crate::report::warning::Warning;

/// The most events of each [`Diagnostic`] kind that wait. One poll may emit one for each replica.
const DIAGNOSTICS_MAX: usize = 256;

/// A queue that stays bounded while the embedder takes nothing from it.
///
/// It never drops an event of a link. Those are bounded because a lane has a limited number of links whose
/// final event is untaken.
#[derive(Default)]
pub(super) struct EventQueue(VecDeque<Event<'static>>);

/// The kinds of event that other hosts can cause without end. Each has its own limit, so that a flood of one
/// hides no other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Diagnostic {
    Rejected,
    Unreachable,
    /// With [`Warning::kind`].
    Warning(&'static str),
    /// Far fewer requests than the limit are open at once, so the oldest has timed out.
    Join,
    JoinRefused,
    OtherHistory,
}

impl Diagnostic {
    fn of(event: &Event<'_>) -> Option<Self> {
        match event {
            Event::Rejected(_) => Some(Self::Rejected),
            Event::Unreachable(_) => Some(Self::Unreachable),
            Event::Warning(warning) if !matches!(warning, Warning::Undelivered { .. }) => {
                Some(Self::Warning(warning.kind()))
            }
            Event::Join(_) => Some(Self::Join),
            Event::Membership(MembershipEvent::JoinRefused { .. }) => Some(Self::JoinRefused),
            Event::Membership(MembershipEvent::OtherHistory { .. }) => Some(Self::OtherHistory),
            _ => None,
        }
    }
}

impl EventQueue {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<Event<'static>> {
        self.0.pop_front()
    }

    /// Appends `event`. At the limit of its kind, it displaces the oldest one, because the newest describes
    /// the present.
    pub(super) fn push(&mut self, event: Event<'static>) {
        if let Some(kind) = Diagnostic::of(&event) {
            let mut same_kind = (0..self.0.len()).filter(|&at| Diagnostic::of(&self.0[at]) == Some(kind));
            if let Some(oldest) = same_kind.nth_back(DIAGNOSTICS_MAX - 1) {
                self.0.remove(oldest);
            }
        }
        self.0.push_back(event);
    }

    /// Appends [`Event::Drained`], unless one for `link` still waits. That one also reaches the embedder
    /// after the latest refusal.
    pub(super) fn push_drained(&mut self, link: LinkId, PeerLane { peer, lane }: PeerLane) {
        if !self.0.iter().any(|event| matches!(*event, Event::Drained { link: other, .. } if other == link)) {
            self.0.push_back(Event::Drained { link, peer, lane });
        }
    }
}

#[cfg(test)]
mod tests {
    use replink_frame::{ReplicaId, Status};

    use super::*;
    use crate::node::event::Refusal;

    #[test]
    fn a_flood_displaces_only_the_oldest_events_of_its_own_kind() {
        let peer = ReplicaId(1);
        let mut queue = EventQueue::default();
        queue.push(Event::Warning(Warning::NoPairSecret { peer }));
        for port in 0..1000 {
            let link = LinkId(port.into());
            let address = ([127, 0, 0, 1], port).into();
            queue.push(Event::Rejected(Refusal::unsigned(address, None, Status::BUSY, String::new())));
            queue.push(Event::Renewed { link, peer, lane: 0, by: link });
            queue.push(Event::Warning(Warning::Undelivered { peer, lane: 0, link, frames: 1 }));
            queue.push_drained(LinkId(0), PeerLane { peer, lane: 0 });
        }
        let ports = queue.0.iter().filter_map(|event| match event {
            Event::Rejected(refusal) => Some(refusal.address.port()),
            _ => None,
        });
        assert!(ports.eq(744..1000));
        let count = |is_wanted: fn(&&Event<'_>) -> bool| queue.0.iter().filter(is_wanted).count();
        assert_eq!(count(|event| matches!(event, Event::Renewed { .. })), 1000);
        assert_eq!(count(|event| matches!(event, Event::Warning(_))), 1001);
        assert_eq!(count(|event| matches!(event, Event::Drained { .. })), 1);
    }
}
