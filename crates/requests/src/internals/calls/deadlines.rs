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
    /// How many more deadlines go straight into `listed`. A listing is followed by as many as it had
    /// entries. Otherwise each call with a short time limit could cause a listing of thousands with long
    /// ones.
    direct_left: usize,
}

impl Deadlines {
    #[inline]
    pub(super) fn insert(&mut self, deadline: Instant, call: Token) {
        if let Some(left) = self.direct_left.checked_sub(1) {
            self.direct_left = left;
            self.listed.push(Reverse((deadline, call)));
        } else {
            self.unlisted = Some(self.unlisted.map_or(deadline, |earliest| earliest.min(deadline)));
        }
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
            self.direct_left = self.listed.len();
        }
        if self.next()? > now {
            return None;
        }
        let Reverse(entry) = self.listed.pop()?;
        if self.listed.is_empty() {
            self.listed.shrink_to_fit();
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use replink_frame::ReplicaId;

    use super::*;

    #[test]
    fn short_calls_expire_on_time_and_rarely_list_the_long_ones() {
        const CALLS: u64 = 1000;
        let (mut deadlines, mut now) = (Deadlines::default(), Instant::now());
        let token = |number| Token::new(number, ReplicaId(0));
        let late = now + Duration::from_secs(60);
        let long: Vec<_> = (0..CALLS).map(|number| (late, token(number))).collect();
        for &(deadline, call) in &long {
            deadlines.insert(deadline, call);
        }
        let visits = Cell::new(0);
        for number in CALLS..3 * CALLS {
            now += Duration::from_millis(1);
            let short = (now, token(number));
            deadlines.insert(short.0, short.1);
            assert_eq!(deadlines.next(), Some(now));
            let all = long.iter().copied().chain([short]).inspect(|_| visits.set(visits.get() + 1));
            assert_eq!(deadlines.pop_expired(now, all), Some(short));
            assert_eq!(deadlines.pop_expired(now, long.iter().copied()), None);
        }
        assert!(visits.get() <= 3 * CALLS, "{} visits", visits.get());
        assert_eq!(deadlines.next(), Some(late));
    }
}
