//! [`Notices`]: the items for `Incoming` that come from the node, not from the message layer.

use std::collections::VecDeque;

use replink_transport::Event;
use replink_transport::membership::{JoinRequest, MembershipEvent};

/// The most joins that wait for `Incoming::recv`. Older ones have timed out, and their joiners have asked
/// again.
const JOINS_MAX: usize = 8;

pub(super) enum Notice {
    Join(JoinRequest),
    Removed(u64),
}

#[derive(Default)]
pub(super) struct Notices {
    joins: VecDeque<JoinRequest>,
    removed: Option<u64>,
}

impl Notices {
    /// Keeps `event` if the application must see it. Returns a join that is too old, to be dropped outside
    /// the lock.
    pub(super) fn push(&mut self, event: Event<'_>) -> Option<JoinRequest> {
        match event {
            Event::Join(request) => self.joins.push_back(request),
            Event::Membership(MembershipEvent::Removed { version, .. }) => self.removed = Some(version),
            _ => {}
        }
        if self.joins.len() > JOINS_MAX { self.joins.pop_front() } else { None }
    }

    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.removed.is_some() || !self.joins.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Notice> {
        self.removed.take().map(Notice::Removed).or_else(|| self.joins.pop_front().map(Notice::Join))
    }
}
