//! The leader's state in the quorum workload, which all contenders share.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::meter::{METER, is_timed};

pub(crate) const FOLLOWERS: usize = 2;

/// The slower follower may lag by this many entries. With the default sizes, they fit every send queue.
const LAG_MAX: u64 = 250;

/// Decides when the leader may propose. The leader votes too, so the first acknowledgement commits an entry.
pub(crate) struct Quorum {
    in_flight_max: usize,
    proposed: u64,
    /// The number of entries that each follower has acknowledged.
    acknowledged: [u64; FOLLOWERS],
    /// When each uncommitted entry was proposed, oldest first.
    uncommitted: VecDeque<Instant>,
}

impl Quorum {
    pub(crate) fn new(in_flight_max: usize) -> Self {
        Self { in_flight_max, proposed: 0, acknowledged: [0; FOLLOWERS], uncommitted: VecDeque::new() }
    }

    /// Returns the sequence number of a new entry, or `None` if the leader must wait for acknowledgements.
    #[inline]
    pub(crate) fn propose(&mut self) -> Option<u64> {
        let sequence = self.proposed;
        let lags = self.acknowledged.iter().any(|count| sequence - count >= LAG_MAX);
        if lags || self.uncommitted.len() == self.in_flight_max {
            return None;
        }
        self.uncommitted.push_back(Instant::now());
        self.proposed += 1;
        Some(sequence)
    }

    /// Returns the number of entries that `follower` has acknowledged, which is the next one's sequence number.
    #[inline]
    pub(crate) fn acknowledged(&self, follower: usize) -> u64 {
        self.acknowledged[follower]
    }

    #[inline]
    pub(crate) fn acknowledge(&mut self, follower: usize, sequence: u64) -> Result<()> {
        let expected = self.acknowledged[follower];
        ensure!(sequence == expected, "follower {follower} acknowledged {sequence} instead of {expected}");
        let commits = self.acknowledged.iter().all(|&count| count <= sequence);
        self.acknowledged[follower] += 1;
        if commits {
            let proposed =
                self.uncommitted.pop_front().context("the acknowledged entry was never proposed")?;
            METER.complete(is_timed(self.in_flight_max, sequence).then_some(proposed));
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
    fn a_lagging_follower_stops_the_leader() {
        let mut quorum = Quorum::new(1);
        while let Some(sequence) = quorum.propose() {
            quorum.acknowledge(0, sequence).unwrap();
        }
        quorum.acknowledge(1, 0).unwrap();
        assert_eq!(quorum.propose(), Some(LAG_MAX));
    }
}
