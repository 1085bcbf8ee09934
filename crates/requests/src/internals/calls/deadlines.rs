//! [`Deadlines`]: the time limits of the calls to one peer, earliest first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Instant;

use crate::internals::base::Token;

/// Most calls end long before their deadline, so a new one only lowers a bound. The calls are listed when
/// that bound has passed. An entry stays when its call ends or gets another deadline, so the owner checks
/// each one that expires.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    listed: BinaryHeap<Reverse<(Instant, Token)>>,
    /// The earliest deadline that was added since the calls were listed.
    unlisted: Option<Instant>,
}

impl Deadlines {
    #[inline]
    pub(super) fn insert(&mut self, deadline: Instant) {
        self.unlisted = Some(self.unlisted.map_or(deadline, |earliest| earliest.min(deadline)));
    }

    /// Returns a time before which no call expires.
    #[inline]
    pub(super) fn next(&self) -> Option<Instant> {
        self.listed.peek().map(|&Reverse((deadline, _))| deadline).into_iter().chain(self.unlisted).min()
    }

    /// Removes the earliest entry if it has expired. `all` must have the deadline of every call.
    #[inline]
    pub(super) fn pop_expired(
        &mut self,
        now: Instant,
        all: impl Iterator<Item = (Instant, Token)>,
    ) -> Option<(Instant, Token)> {
        if self.unlisted.take_if(|earliest| *earliest <= now).is_some() {
            self.listed = all.map(Reverse).collect();
        }
        if self.next()? <= now { self.listed.pop().map(|Reverse(entry)| entry) } else { None }
    }
}
