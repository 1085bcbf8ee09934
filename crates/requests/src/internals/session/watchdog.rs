//! [`Watchdog`]: tells a stalled peer from a slow one during a pause (M-58).
//!
//! On a slow link, the answer to a ping waits behind the earlier bytes of both directions. The peer therefore
//! makes *progress* whenever something arrives from it, and whenever its host acknowledges bytes that are
//! ahead of the ping.

use std::time::{Duration, Instant};

use crate::internals::send::Transmitter;

/// The time between two looks at a link. No event reports an acknowledgement, or a part of a frame.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// How long a peer has made no progress, from the shortest time to the longest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Health {
    /// The peer owes no answer.
    Idle,
    /// The peer has made progress within its patience.
    Progressing,
    /// The patience is over, but this peer has been slow before.
    Silent,
    Stalled,
}

#[derive(Debug, Default)]
pub(super) struct Watchdog {
    /// See [`Watchdog::set_behind`].
    behind_since: Option<Instant>,
    /// The longest time for which the peer has been behind in this pause, and then made progress.
    longest_lag: Duration,
    /// `None` while the peer owes no answer, and after a status until the next look at the link.
    progress: Option<Progress>,
}

/// The peer's last progress.
#[derive(Debug)]
struct Progress {
    time: Instant,
    /// The caller's count of the input.
    input: u64,
    /// A position in the output that the ping does not lie beyond.
    ping_position: u64,
    /// The fewest bytes before that position that were found unacknowledged.
    ahead: u64,
    health: Health,
}

impl Watchdog {
    pub(super) fn health(&self) -> Health {
        self.progress.as_ref().map_or(Health::Idle, |progress| progress.health)
    }

    /// Records whether the peer is *behind*: it owes an answer, or items are queued for it.
    pub(super) fn set_behind(&mut self, is_behind: bool, now: Instant) {
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
    }

    /// Ends the wait for an answer.
    pub(super) fn rest(&mut self) {
        self.progress = None;
    }

    /// Records a status. On a slow link, new credit arrives long before the pong.
    pub(super) fn handle_status(&mut self, now: Instant) {
        self.record_lag(now);
        self.progress = None;
    }

    /// Records that the peer owes an answer, and looks for progress. `input` is any number that changes when
    /// a part of an item arrives.
    ///
    /// Only the time up to `read_until` counts against the peer, because the answer may be in a socket that
    /// the shell has not read.
    pub(super) fn watch(
        &mut self,
        input: u64,
        output: &Transmitter,
        patience: Duration,
        read_until: Instant,
        now: Instant,
    ) {
        // The position stays, because the host of a frozen process acknowledges later bytes until its buffer
        // is full.
        let ping_position = self.progress.as_ref().map_or(output.position(), |last| last.ping_position);
        let ahead = output.unacknowledged_before(ping_position);
        match &mut self.progress {
            // Such a host also acknowledges the ping itself, so 0 is no progress.
            Some(last) if last.input == input && !(1..last.ahead).contains(&ahead) => {
                last.ahead = last.ahead.min(ahead);
                let silence = read_until.saturating_duration_since(last.time);
                // A slow path shows its progress in bursts, and a proxy's buffers may hide it for seconds.
                if silence >= patience + self.longest_lag {
                    last.health = Health::Stalled;
                } else if silence >= patience {
                    last.health = last.health.max(Health::Silent);
                }
            }
            _ => {
                self.record_lag(now);
                self.progress =
                    Some(Progress { time: now, input, ping_position, ahead, health: Health::Progressing });
            }
        }
    }

    fn record_lag(&mut self, now: Instant) {
        if let Some(since) = self.behind_since {
            self.longest_lag = self.longest_lag.max(now.saturating_duration_since(since));
        }
    }
}
