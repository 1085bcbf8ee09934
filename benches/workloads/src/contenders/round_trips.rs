//! The sender's state in the round-trip workload, which all contenders share.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::job::REQUEST_SIZE;
use crate::meter::{METER, is_timed};

pub(super) struct RoundTrips {
    in_flight_max: usize,
    answered: u64,
    /// An entry for each unanswered frame, oldest first. It has the start time if the frame is timed.
    unanswered: VecDeque<Option<Instant>>,
}

impl RoundTrips {
    pub(super) fn new(in_flight_max: usize) -> Self {
        Self { in_flight_max, answered: 0, unanswered: VecDeque::new() }
    }

    /// Returns the sequence number of a new frame, or `None` if the sender must wait for an answer.
    #[inline]
    pub(super) fn begin(&mut self) -> Option<u64> {
        if self.unanswered.len() == self.in_flight_max {
            return None;
        }
        let sequence = self.answered + self.unanswered.len() as u64;
        self.unanswered.push_back(is_timed(self.in_flight_max, sequence).then(Instant::now));
        Some(sequence)
    }

    #[inline]
    pub(super) fn answer(&mut self, sequence: u64, body_len: usize) -> Result<()> {
        let expected = self.answered;
        ensure!(sequence == expected && body_len == REQUEST_SIZE, "the answer to frame {expected} is wrong");
        METER.complete(self.unanswered.pop_front().context("an answer has no frame")?);
        self.answered += 1;
        Ok(())
    }
}
