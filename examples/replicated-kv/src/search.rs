//! Decides when a leaderless replica also connects to the replicas listed in `cluster.toml`.
//!
//! After a long absence, a replica's log may lack the present members. Those that run an earlier release
//! answer no introductions, so they cannot tell it. The search runs in rounds, until the replica has a leader
//! that its log names.

use std::time::Duration;

use tokio::time::Instant;

/// How long a replica goes without a leader before it starts the search, and the length of each round. An
/// election takes less time.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of rounds in a cycle. Only one of them prefers the file to the log, so that replicas whose
/// files are all stale still stay connected most of the time.
const ROUNDS: u32 = 8;

/// The round of each cycle that prefers the file.
const FILE_ROUND: u32 = 2;

/// The replicas to connect to in addition to the members in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExtraPeers {
    /// Only the members in the log.
    None,
    /// Also the replicas in the file, except where the log has another replica at the same address.
    FromFile,
    /// All replicas in the file. Where the log has another replica at the same address, assume that it was
    /// replaced.
    PreferFile,
}

/// The state of the search for a leader.
#[derive(Default)]
pub(crate) struct Search {
    /// Zero while there is no search. Then cycles from 1 to [`ROUNDS`].
    round: u32,
    /// When the current round ends, unless a leader is found first.
    round_end: Option<Instant>,
}

impl Search {
    /// Advances the search. `leader_is_member` is `None` without a leader, and otherwise says whether the log
    /// names it.
    pub(crate) fn update(&mut self, leader_is_member: Option<bool>, now: Instant) {
        match leader_is_member {
            Some(true) => *self = Self::default(),
            // A leader was found through the file. Stay in this round, to keep its link until the log catches
            // up.
            Some(false) => *self = Self { round: self.round.max(1), round_end: None },
            None => {
                if now >= *self.round_end.get_or_insert(now + LEADERLESS_TIMEOUT) {
                    *self =
                        Self { round: self.round % ROUNDS + 1, round_end: Some(now + LEADERLESS_TIMEOUT) };
                }
            }
        }
    }

    pub(crate) fn extra_peers(&self) -> ExtraPeers {
        match self.round {
            0 => ExtraPeers::None,
            FILE_ROUND => ExtraPeers::PreferFile,
            _ => ExtraPeers::FromFile,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_continues_until_the_log_names_the_leader() {
        let (mut search, start) = (Search::default(), Instant::now());
        search.update(None, start);
        assert_eq!(
            (search.extra_peers(), search.round_end),
            (ExtraPeers::None, Some(start + LEADERLESS_TIMEOUT))
        );
        search.update(Some(true), start);
        assert_eq!((search.extra_peers(), search.round_end), (ExtraPeers::None, None));
        search.update(None, start);
        search.update(None, start + LEADERLESS_TIMEOUT);
        assert_eq!(
            (search.extra_peers(), search.round_end),
            (ExtraPeers::FromFile, Some(start + 2 * LEADERLESS_TIMEOUT))
        );
        search.update(Some(false), start + LEADERLESS_TIMEOUT);
        search.update(None, start + LEADERLESS_TIMEOUT);
        assert_eq!(search.extra_peers(), ExtraPeers::FromFile);
        search.update(Some(true), start + LEADERLESS_TIMEOUT);
        assert_eq!(search.extra_peers(), ExtraPeers::None);
    }

    /// A replica cannot tell which of the two is stale.
    #[test]
    fn one_round_per_cycle_prefers_the_file() {
        let (mut search, mut now) = (Search::default(), Instant::now());
        search.update(None, now);
        let mut rounds = Vec::new();
        for _ in 0..2 * ROUNDS {
            now += LEADERLESS_TIMEOUT;
            search.update(None, now);
            rounds.push(search.extra_peers());
        }
        let file_rounds = rounds.iter().filter(|&&extra_peers| extra_peers == ExtraPeers::PreferFile).count();
        assert_eq!((file_rounds, rounds[1]), (2, ExtraPeers::PreferFile));
        assert!(!rounds.contains(&ExtraPeers::None));
    }

    #[test]
    fn file_stays_preferred_once_it_has_led_to_a_leader() {
        let (mut search, start) = (Search::default(), Instant::now());
        for round in 0..=FILE_ROUND {
            search.update(None, start + round * LEADERLESS_TIMEOUT);
        }
        let found = start + FILE_ROUND * LEADERLESS_TIMEOUT;
        // A leader is known, then an election runs, then a leader is known again.
        for (leader, later) in [(Some(false), 1), (Some(false), 9), (None, 10), (Some(false), 11)] {
            search.update(leader, found + later * LEADERLESS_TIMEOUT / 2);
            assert_eq!(search.extra_peers(), ExtraPeers::PreferFile);
        }
    }
}
