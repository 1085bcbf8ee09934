//! The leader's state in the quorum workload, which all contenders share.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::job::Shape;
use crate::meter::{METER, is_timed};

/// The slowest follower may lag by this many entries. With the default sizes, they fit every send queue.
const LAG_MAX: usize = 250;

/// The time between two entries of a [scheduled](Quorum::scheduled) leader.
const ENTRY_INTERVAL: Duration = Duration::from_millis(1);

/// The shortest wait for the next entry. A leader that is behind its schedule, and waits for a lagging
/// follower, must still let its thread receive the acknowledgements.
const WAIT_MIN: Duration = Duration::from_micros(10);

/// Decides when the leader may propose. The leader votes too, so half of the followers commit an entry.
pub(crate) struct Quorum {
    in_flight_max: usize,
    proposed: u64,
    /// The number of entries that each follower has acknowledged.
    acknowledged: Vec<u64>,
    /// The number of entries that all followers have acknowledged.
    complete: u64,
    /// How many followers have acknowledged each later entry.
    votes: VecDeque<usize>,
    /// When each uncommitted entry was proposed, or was due on the schedule. The oldest is first.
    uncommitted: VecDeque<Instant>,
    /// When the next entry is due, if the leader has a schedule.
    next_due: Option<Instant>,
}

impl Quorum {
    pub(crate) fn new(in_flight_max: usize) -> Self {
        Self::with_followers(in_flight_max, Shape::BASIC.followers.into())
    }

    pub(crate) fn with_followers(in_flight_max: usize, followers: usize) -> Self {
        Self {
            in_flight_max,
            proposed: 0,
            acknowledged: vec![0; followers],
            complete: 0,
            votes: VecDeque::new(),
            uncommitted: VecDeque::new(),
            next_due: None,
        }
    }

    /// Returns a quorum in which an entry is due every [`ENTRY_INTERVAL`]. Each commit is timed from then, so
    /// a stall counts for every entry that it delays. The commits do not count as the meter's progress.
    pub(crate) fn scheduled() -> Self {
        Self { next_due: Some(Instant::now()), ..Self::new(LAG_MAX) }
    }

    /// Returns how long a scheduled leader should wait before it proposes again.
    pub(crate) fn time_until_due(&self) -> Duration {
        let left = self.next_due.map(|due| due.saturating_duration_since(Instant::now()));
        left.unwrap_or_default().max(WAIT_MIN)
    }

    /// Returns the sequence number of a new entry, or `None` if the leader must wait for acknowledgements or
    /// for its schedule.
    #[inline]
    pub(crate) fn propose(&mut self) -> Option<u64> {
        let sequence = self.proposed;
        if self.votes.len() == LAG_MAX || self.uncommitted.len() == self.in_flight_max {
            return None;
        }
        let now = Instant::now();
        let start = self.next_due.unwrap_or(now);
        if start > now {
            return None;
        }
        self.next_due = self.next_due.map(|due| due + ENTRY_INTERVAL);
        self.uncommitted.push_back(start);
        self.votes.push_back(0);
        self.proposed += 1;
        Some(sequence)
    }

    /// Returns whether every follower has acknowledged every entry.
    pub(crate) fn is_complete(&self) -> bool {
        self.votes.is_empty()
    }

    /// Returns the number of entries that `follower` has acknowledged, which is the next one's sequence
    /// number.
    #[inline]
    pub(crate) fn acknowledged(&self, follower: usize) -> u64 {
        self.acknowledged[follower]
    }

    #[inline]
    pub(crate) fn acknowledge(&mut self, follower: usize, sequence: u64) -> Result<()> {
        let expected = self.acknowledged[follower];
        ensure!(sequence == expected, "follower {follower} acknowledged {sequence} instead of {expected}");
        self.acknowledged[follower] += 1;
        let index = usize::try_from(sequence - self.complete)?;
        let votes = self.votes.get_mut(index).context("the acknowledged entry was never proposed")?;
        *votes += 1;
        let commits = *votes == self.acknowledged.len().div_ceil(2);
        if *votes == self.acknowledged.len() {
            self.votes.pop_front();
            self.complete += 1;
        }
        if commits && let Some(proposed) = self.uncommitted.pop_front() {
            if self.next_due.is_some() {
                METER.record_latency(proposed);
            } else {
                METER.complete(is_timed(self.in_flight_max, sequence).then_some(proposed));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_acknowledgement_commits() {
        let mut quorum = Quorum::new(2);
        assert_eq!([quorum.propose(), quorum.propose(), quorum.propose()], [Some(0), Some(1), None]);
        quorum.acknowledge(1, 0).unwrap();
        assert_eq!([quorum.propose(), quorum.propose()], [Some(2), None]);
        quorum.acknowledge(0, 0).unwrap();
        assert_eq!(quorum.propose(), None);
        assert!(quorum.acknowledge(0, 2).is_err());
    }

    #[test]
    fn a_majority_that_includes_the_leader_commits() {
        for (followers, needed) in [(3, 2), (4, 2), (20, 10)] {
            let mut quorum = Quorum::with_followers(1, followers);
            assert_eq!(quorum.propose(), Some(0));
            for follower in 0..followers {
                quorum.acknowledge(follower, 0).unwrap();
                assert_eq!(quorum.propose().is_some(), follower + 1 == needed);
            }
        }
    }

    #[test]
    fn a_scheduled_entry_waits_until_it_is_due_and_is_timed_from_then() {
        let later = Instant::now() + Duration::from_hours(1);
        assert_eq!(Quorum { next_due: Some(later), ..Quorum::scheduled() }.propose(), None);

        let due = Instant::now().checked_sub(5 * ENTRY_INTERVAL).unwrap();
        let mut late = Quorum { next_due: Some(due), ..Quorum::scheduled() };
        assert_eq!([late.propose(), late.propose()], [Some(0), Some(1)]);
        assert_eq!(late.uncommitted, [due, due + ENTRY_INTERVAL]);
    }

    #[test]
    fn a_lagging_follower_stops_the_leader() {
        let mut quorum = Quorum::new(1);
        while let Some(sequence) = quorum.propose() {
            quorum.acknowledge(0, sequence).unwrap();
        }
        quorum.acknowledge(1, 0).unwrap();
        assert_eq!(quorum.propose(), Some(LAG_MAX as u64));
    }
}
