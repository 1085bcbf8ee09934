//! [`Pause`]: the stages of the drain before a hand-off, and the time that each may take (M-55).
//!
//! Each stage stops more of the peers' traffic than the one before. The waits that can be long therefore come
//! first.
//!
//! | Stage | The peers send | The layer waits for | With 8 s of grace, it ends by |
//! |---|---|---|---|
//! | `Backlog` | everything | the work that was accepted before the pause | 6 s, or 4 s for a stalled peer |
//! | `Quiet` | no bulk, and only urgent requests | the work that began during `Backlog` | 7.5 s |
//! | `Announce` | only replies | the peers to be ready, and the last requests | 7.75 s, or after about 250 ms |
//! | `Answer` | what the successor will read | its application's last replies | 8 s, or after 1 s |

use std::time::{Duration, Instant};

use super::Token;

/// The most time that `Quiet` leaves to the later stages.
const QUIET_RESERVE_MAX: Duration = Duration::from_millis(500);

/// The longest `Answer` stage. The layer hears no peer during it.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A stage of a pause. They follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// The peers do not know of the pause yet.
    Backlog,
    /// Statuses have the flag *pausing*.
    Quiet,
    /// Statuses have the flags *pausing* and *handing off*.
    Announce,
    /// The shell no longer reads. Only that stops the requests of a peer that ignores *pausing*.
    Answer,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    deadline: Instant,
    grace: Duration,
    pub(crate) stage_began: Instant,
    /// The requests of either direction that began before the pause have lower tokens.
    pub(crate) first_token: Token,
    /// Whether the hand-off follows at once, so that the application does not expect to send after the
    /// drain.
    pub(crate) precedes_hand_off: bool,
}

impl Pause {
    pub(crate) fn new(deadline: Instant, first_token: Token, precedes_hand_off: bool, now: Instant) -> Self {
        let grace = deadline.saturating_duration_since(now);
        Self { deadline, grace, stage_began: now, first_token, precedes_hand_off }
    }

    /// Returns when the pause stops waiting for a stalled peer, and stops queueing beyond a peer's credit.
    /// The other half of the grace period is for the requests that the healthy peers have sent meanwhile,
    /// and for the queues.
    pub(crate) fn halfway(&self) -> Instant {
        self.deadline.checked_sub(self.grace / 2).expect("the pause began earlier")
    }

    /// Returns when `stage` ends even if its work is unfinished.
    pub(crate) fn deadline(&self, stage: Stage) -> Instant {
        let reserve = match stage {
            Stage::Backlog => self.grace / 4,
            Stage::Quiet => QUIET_RESERVE_MAX.min(self.grace / 8),
            Stage::Announce => QUIET_RESERVE_MAX.min(self.grace / 8) / 2,
            Stage::Answer => return self.deadline.min(self.stage_began + ANSWER_MAX),
        };
        self.deadline.checked_sub(reserve).expect("the reserve is a part of the grace period")
    }
}
