//! Busy polling: spinning briefly for new data before a driver sleeps.

use std::time::{Duration, Instant};

use super::Token;

/// An adaptive time budget for spinning.
///
/// Sleeping and being woken takes much longer than most replies from a peer, so spinning trades CPU time for
/// latency. That pays only if work arrives within the budget. The budget therefore halves after each miss,
/// and returns to the configured limit as soon as work arrives within that limit.
#[derive(Clone, Copy, Debug)]
pub struct BusyPoll {
    limit: Duration,
    current: Duration,
}

/// The budget never drops below the limit divided by this.
const SHRINK_MAX: u32 = 16;

impl BusyPoll {
    /// Creates a budget. A `limit` of zero disables spinning.
    pub fn new(limit: Duration) -> Self {
        Self { limit, current: limit }
    }

    /// Returns whether spinning is disabled.
    #[inline]
    pub fn is_off(&self) -> bool {
        self.limit.is_zero()
    }

    /// Returns the longest spin.
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns how long the next spin may last.
    pub fn current(&self) -> Duration {
        self.current
    }

    /// Calls `found` until it returns true or the budget or `timeout` runs out. Returns whether it succeeded.
    pub(super) fn spin(
        &self,
        began: Instant,
        timeout: Option<Duration>,
        mut found: impl FnMut() -> bool,
    ) -> bool {
        let budget = timeout.map_or(self.current, |timeout| timeout.min(self.current));
        loop {
            for _ in 0..16 {
                if found() {
                    return true;
                }
                std::hint::spin_loop();
            }
            if began.elapsed() >= budget {
                return false;
            }
        }
    }

    /// Adjusts the budget. `after` is how long work took to arrive, or `None` if none did.
    pub fn adapt(&mut self, after: Option<Duration>) {
        self.current = match after {
            Some(after) if after <= self.limit => self.limit,
            _ => (self.current / 2).max(self.limit / SHRINK_MAX),
        };
    }
}

/// The number of connections that are polled directly. With more, asking the system's poller is faster.
const ACTIVE_MAX: usize = 2;

/// The connections that received data most recently, newest first.
///
/// The next data probably arrives on one of them, so a spinning driver reads them directly. That takes one
/// system call instead of a poll followed by a read.
#[derive(Default)]
pub(super) struct ActiveSet {
    tokens: [Option<Token>; ACTIVE_MAX],
    /// The index at which the next round starts.
    cursor: usize,
}

impl ActiveSet {
    /// Records that `token` received data.
    pub(super) fn note(&mut self, token: Token) {
        if self.tokens[0] != Some(token) {
            let before = self.tokens.iter().position(|&active| active == Some(token));
            self.tokens[..=before.unwrap_or(ACTIVE_MAX - 1)].rotate_right(1);
            self.tokens[0] = Some(token);
        }
    }

    pub(super) fn contains(&self, token: Token) -> bool {
        self.tokens.contains(&Some(token))
    }

    /// Iterates over the connections, starting after the one that was served last.
    pub(super) fn round_robin(&self) -> impl Iterator<Item = Token> + use<> {
        let (tokens, cursor) = (self.tokens, self.cursor);
        (0..ACTIVE_MAX).filter_map(move |index| tokens[(cursor + index) % ACTIVE_MAX])
    }

    /// Makes the next round start after `token`.
    pub(super) fn mark_served(&mut self, token: Token) {
        let index = self.tokens.iter().position(|&active| active == Some(token));
        self.cursor = index.map_or(0, |index| (index + 1) % ACTIVE_MAX);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const LIMIT: Duration = Duration::from_micros(160);

    #[test]
    fn budget_shrinks_after_misses_and_recovers_after_a_hit() {
        let mut busy = BusyPoll::new(LIMIT);
        assert_eq!(busy.current, LIMIT);
        for _ in 0..20 {
            busy.adapt(None);
        }
        assert_eq!(busy.current, LIMIT / SHRINK_MAX);
        busy.adapt(Some(LIMIT * 2));
        assert_eq!(busy.current, LIMIT / SHRINK_MAX);
        busy.adapt(Some(LIMIT));
        assert_eq!(busy.current, LIMIT);
    }

    #[test]
    fn spinning_stops_on_success_or_timeout() {
        let busy = BusyPoll::new(Duration::from_secs(3600));
        let mut calls = 0;
        let found = busy.spin(Instant::now(), None, || {
            calls += 1;
            calls == 40
        });
        assert!(found && calls == 40);
        assert!(!busy.spin(Instant::now(), Some(Duration::ZERO), || false));
        assert!(BusyPoll::new(Duration::ZERO).is_off());
    }

    #[test]
    fn active_set_keeps_the_most_recent_distinct_tokens() {
        let mut active = ActiveSet::default();
        let mut tokens = |token| {
            active.note(Token(token));
            active.tokens.map(|active| active.map(|active| active.0))
        };
        assert_eq!(tokens(1), [Some(1), None]);
        assert_eq!(tokens(1), [Some(1), None]);
        assert_eq!(tokens(2), [Some(2), Some(1)]);
        assert_eq!(tokens(1), [Some(1), Some(2)]);
        assert_eq!(tokens(3), [Some(3), Some(1)]);

        assert_eq!(active.round_robin().collect::<Vec<_>>(), [Token(3), Token(1)]);
        active.mark_served(Token(3));
        assert_eq!(active.round_robin().collect::<Vec<_>>(), [Token(1), Token(3)]);
        active.mark_served(Token(1));
        assert_eq!(active.round_robin().next(), Some(Token(3)));
    }
}
