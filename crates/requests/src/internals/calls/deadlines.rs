//! [`Deadlines`]: the time limits of the calls to one peer, earliest first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Instant;

use crate::internals::base::Token;

/// The number of stale entries that are always tolerated.
const SLACK: usize = 64;

/// An entry stays when its call ends or gets another deadline, because most calls end long before theirs, and
/// finding the entry would cost more. The owner therefore checks each one that expires.
#[derive(Debug, Default)]
pub(super) struct Deadlines(BinaryHeap<Reverse<(Instant, Token)>>);

impl Deadlines {
    #[inline]
    pub(super) fn insert(&mut self, deadline: Instant, call: Token) {
        self.0.push(Reverse((deadline, call)));
    }

    /// Returns a time before which no call expires.
    #[inline]
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.peek().map(|&Reverse((deadline, _))| deadline)
    }

    #[inline]
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<(Instant, Token)> {
        if self.next()? <= now { self.0.pop().map(|Reverse(entry)| entry) } else { None }
    }

    /// Removes the entries that are not `is_current`, once they outnumber the `calls` that exist.
    #[inline]
    pub(super) fn compact(&mut self, calls: usize, is_current: impl Fn(Instant, Token) -> bool) {
        let len_max = 2 * calls + SLACK;
        if self.0.len() > len_max {
            let mut entries = std::mem::take(&mut self.0).into_vec();
            entries.retain(|&Reverse((deadline, call))| is_current(deadline, call));
            // A wait that stops and starts again within one tick of the clock repeats its entry.
            entries.sort_unstable();
            entries.dedup();
            entries.shrink_to(2 * len_max);
            self.0 = entries.into();
        }
    }
}
