//! Looking for work before going to sleep.
//! What is looked at before a driver sleeps.

use std::time::{Duration, Instant};

use super::Token;

/// To sleep and to be woken takes far longer than most answers of a peer. So a thread that expects one may
/// look for it first, for a while, which costs the processor's time instead.
///
/// It is worth it only where work comes within that while. So the while is shortened, down to nothing but
/// a glance, when nothing has come, and is what was asked for again as soon as work comes that would have
/// been found.
#[derive(Clone, Copy, Debug)]
pub(super) struct BusyPoll {
    limit: Duration,
    current: Duration,
}

/// What part of the limit is left where nothing comes.
const SHORTEST: u32 = 16;

impl BusyPoll {
    /// `limit` of zero: never.
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, current: limit }
    }

    pub(super) fn is_off(&self) -> bool {
        self.limit.is_zero()
    }

    /// Looks until `found` says yes, at most for `timeout`. Whether it did.
    pub(super) fn look(
        &self,
        began: Instant,
        timeout: Option<Duration>,
        mut found: impl FnMut() -> bool,
    ) -> bool {
        let while_ = timeout.map_or(self.current, |timeout| timeout.min(self.current));
        loop {
            for _ in 0..16 {
                if found() {
                    return true;
                }
                std::hint::spin_loop();
            }
            if began.elapsed() >= while_ {
                return false;
            }
        }
    }

    /// Work has come `after` the wait began, or nothing but the end of the timeout.
    pub(super) fn learn(&mut self, after: Option<Duration>) {
        self.current = match after {
            Some(after) if after <= self.limit => self.limit,
            _ => (self.current / 2).max(self.limit / SHORTEST),
        };
    }
}

/// Connections that are looked at by themselves. With more the system's poller, which knows all of them, is
/// asked sooner.
const ACTIVE_MAX: usize = 2;

/// The connections that something came from last, the very last one first. What comes next is most likely
/// theirs: while a peer's answer is waited for, they are asked directly, which takes one system call until it
/// is here instead of two.
#[derive(Default)]
pub(super) struct Active {
    tokens: [Option<Token>; ACTIVE_MAX],
    /// Whose turn it is to be asked first.
    turn: usize,
}

impl Active {
    /// Something came from it.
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

    /// All of them, in turn: behind the one that had something comes the next.
    pub(super) fn in_turn(&self) -> impl Iterator<Item = Token> + use<> {
        let (tokens, turn) = (self.tokens, self.turn);
        (0..ACTIVE_MAX).filter_map(move |index| tokens[(turn + index) % ACTIVE_MAX])
    }

    /// It has had its turn.
    pub(super) fn had_its_turn(&mut self, token: Token) {
        let index = self.tokens.iter().position(|&active| active == Some(token));
        self.turn = index.map_or(0, |index| (index + 1) % ACTIVE_MAX);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const LIMIT: Duration = Duration::from_micros(160);

    #[test]
    fn looks_longer_only_where_that_finds_something() {
        let mut busy = BusyPoll::new(LIMIT);
        assert_eq!(busy.current, LIMIT);
        for _ in 0..20 {
            busy.learn(None);
        }
        assert_eq!(busy.current, LIMIT / SHORTEST);
        busy.learn(Some(LIMIT * 2));
        assert_eq!(busy.current, LIMIT / SHORTEST);
        busy.learn(Some(LIMIT));
        assert_eq!(busy.current, LIMIT);
    }

    #[test]
    fn stops_when_there_is_something_or_the_time_is_up() {
        let busy = BusyPoll::new(Duration::from_secs(3600));
        let mut looks = 0;
        let found = busy.look(Instant::now(), None, || {
            looks += 1;
            looks == 40
        });
        assert!(found && looks == 40);
        assert!(!busy.look(Instant::now(), Some(Duration::ZERO), || false));
        assert!(BusyPoll::new(Duration::ZERO).is_off());
    }

    #[test]
    fn the_last_ones_are_active_each_once() {
        let mut active = Active::default();
        let mut tokens = |token| {
            active.note(Token(token));
            active.tokens.map(|active| active.map(|active| active.0))
        };
        assert_eq!(tokens(1), [Some(1), None]);
        assert_eq!(tokens(1), [Some(1), None]);
        assert_eq!(tokens(2), [Some(2), Some(1)]);
        assert_eq!(tokens(1), [Some(1), Some(2)]);
        assert_eq!(tokens(3), [Some(3), Some(1)]);

        assert_eq!(active.in_turn().collect::<Vec<_>>(), [Token(3), Token(1)]);
        active.had_its_turn(Token(3));
        assert_eq!(active.in_turn().collect::<Vec<_>>(), [Token(1), Token(3)]);
        active.had_its_turn(Token(1));
        assert_eq!(active.in_turn().next(), Some(Token(3)));
    }
}
