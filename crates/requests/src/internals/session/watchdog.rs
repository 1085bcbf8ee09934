//! [`Watchdog`]: tells a stalled peer from a slow one during a pause (M-58).

use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Watchdog {
    /// The peer owes no answer to a ping, or has just sent a status.
    #[default]
    Idle,
    /// The peer owes an answer, and its count of input has stood at `input` since this time.
    Waiting {
        since: Instant,
        input: u64,
    },
    Stalled {
        input: u64,
    },
}

impl Watchdog {
    /// Records that the peer owes an answer. `input` is any number that changes when a part of an item arrives.
    ///
    /// Returns the time at which the peer will count as stalled, unless it does already. Only `read_until` can show that,
    /// because the answer may be in a socket that the shell has not read.
    pub(super) fn wait(
        &mut self,
        input: u64,
        patience: Duration,
        read_until: Instant,
        now: Instant,
    ) -> Option<Instant> {
        let since = match *self {
            Self::Stalled { input: before } if before == input => return None,
            Self::Waiting { since, input: before } if before == input => since,
            _ => now,
        };
        if since + patience <= read_until {
            *self = Self::Stalled { input };
            return None;
        }
        *self = Self::Waiting { since, input };
        Some(since + patience)
    }
}
