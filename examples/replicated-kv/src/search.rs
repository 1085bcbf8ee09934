//! Decides when a leaderless replica also connects to the replicas listed in `cluster.toml`.
//!
//! After a long absence, the membership in a replica's log may name no replica that still exists. The search
//! then runs in rounds, until the replica finds a leader that its log names.

use std::time::Duration;

use tokio::time::Instant;

/// How long a replica goes without a leader before it starts the search, and the length of each round. An
/// election takes less time.
pub(crate) const ALONE_MAX: Duration = Duration::from_secs(3);

/// The number of rounds in a cycle. Only one of them prefers the file to the log, so that replicas whose
/// files are all stale still stay connected most of the time.
const TURNS: u32 = 8;

/// The round of each cycle that prefers the file.
const TURN_OF_THE_FILE: u32 = 2;

/// The replicas to connect to in addition to the members in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sought {
    /// Only the members in the log.
    Nobody,
    /// Also the replicas in the file, except where the log has another replica at the same address.
    Others,
    /// All replicas in the file. Where the log has another replica at the same address, assume that it was
    /// replaced.
    Successors,
}

/// The state of the search for a leader.
#[derive(Default)]
pub(crate) struct Search {
    /// Zero while there is no search. Then cycles from 1 to [`ROUNDS`].
    turn: u32,
    /// When the current round ends, unless a leader is found first.
    over: Option<Instant>,
}

impl Search {
    /// Advances the search. `leader_is_member` is `None` without a leader, and otherwise says whether the log
    /// names it.
    pub(crate) fn update(&mut self, leader_is_named: Option<bool>, now: Instant) {
        match leader_is_named {
            Some(true) => *self = Self::default(),
            // A leader was found through the file. Stay in this round, to keep its link until the log catches
            // up.
            Some(false) => *self = Self { turn: self.turn.max(1), over: None },
            None => {
                if now >= *self.over.get_or_insert(now + ALONE_MAX) {
                    *self = Self { turn: self.turn % TURNS + 1, over: Some(now + ALONE_MAX) };
                }
            }
        }
    }

    pub(crate) fn sought(&self) -> Sought {
        match self.turn {
            0 => Sought::Nobody,
            TURN_OF_THE_FILE => Sought::Successors,
            _ => Sought::Others,
        }
    }

    /// Returns when [`Self::update`] must be called again to start the next round.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_continues_until_the_log_names_the_leader() {
        let (mut search, start) = (Search::default(), Instant::now());
        search.update(None, start);
        assert_eq!((search.sought(), search.next()), (Sought::Nobody, Some(start + ALONE_MAX)));
        search.update(Some(true), start);
        assert_eq!((search.sought(), search.next()), (Sought::Nobody, None));
        search.update(None, start);
        search.update(None, start + ALONE_MAX);
        assert_eq!((search.sought(), search.next()), (Sought::Others, Some(start + 2 * ALONE_MAX)));
        search.update(Some(false), start + ALONE_MAX);
        search.update(None, start + ALONE_MAX);
        assert_eq!(search.sought(), Sought::Others);
        search.update(Some(true), start + ALONE_MAX);
        assert_eq!(search.sought(), Sought::Nobody);
    }

    /// A replica cannot tell which of the two is stale.
    #[test]
    fn one_round_per_cycle_prefers_the_file() {
        let (mut search, mut now) = (Search::default(), Instant::now());
        search.update(None, now);
        let mut turns = Vec::new();
        for _ in 0..2 * TURNS {
            now += ALONE_MAX;
            search.update(None, now);
            turns.push(search.sought());
        }
        let of_the_file = turns.iter().filter(|&&sought| sought == Sought::Successors).count();
        assert_eq!((of_the_file, turns[1]), (2, Sought::Successors));
        assert!(!turns.contains(&Sought::Nobody));
    }

    #[test]
    fn file_stays_preferred_once_it_has_led_to_a_leader() {
        let (mut search, start) = (Search::default(), Instant::now());
        for turn in 0..=TURN_OF_THE_FILE {
            search.update(None, start + turn * ALONE_MAX);
        }
        let found = start + TURN_OF_THE_FILE * ALONE_MAX;
        // A leader is known, then an election runs, then a leader is known again.
        for (leader, later) in [(Some(false), 1), (Some(false), 9), (None, 10), (Some(false), 11)] {
            search.update(leader, found + later * ALONE_MAX / 2);
            assert_eq!(search.sought(), Sought::Successors);
        }
    }
}
