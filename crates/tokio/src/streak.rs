//! [`Streak`]: makes a shard that is never idle yield to the runtime.
//!
//! A *streak* is the polls that the shard's task makes without letting the runtime run. An application may
//! await something else between two polls, and so end a streak unseen. A yield would then be needless, and
//! would hide the waiting input from a `timeout` or a biased `select!`. tokio renews a task's cooperative
//! budget whenever it runs the task, so a streak spends more than half of that budget, and finds out at its
//! end whether it has come back.
//!
//! A yield reaches the runtime only if the task's other futures are pending too. In a `select!`, a second
//! shard or a channel with a backlog would win each time. So each shard has one streak in a *round*, and then
//! repeats its yield. The round ends when the budget has come back, or when the other futures have had
//! [`TIME_MAX`] since the last poll of any shard, so that those cannot starve the shards either.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use crate::yielding::{has_budget, spend_over_half};

/// The number of polls in a streak.
const POLLS_MAX: u32 = 8;

/// The time after which a streak ends even before that. Until then, the runtime reports no input on the
/// shard's other links. A shorter time would cost the shard more of its share of a busy runtime.
const TIME_MAX: Duration = Duration::from_micros(250);

/// The most times that a shard repeats a yield. It ends the yield if a test has paused the clock.
const REPEATS_MAX: u32 = 128;

thread_local! {
    /// A task has no state that its shards could share, but it stays on one thread until it yields.
    static PROGRESS: Cell<Progress> = const { Cell::new(Progress { rounds: 0, polls: 0 }) };
}

/// Counts what all shards on a thread have done.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    rounds: u64,
    polls: u64,
}

/// Whose task polls the shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Application,
    /// A cluster's task, which awaits nothing that it does not report.
    #[cfg(feature = "cluster")]
    Cluster,
}

/// What the shard's task does next.
pub(crate) enum Next {
    Poll,
    Yield,
    /// Like `Yield`. Since this shard's last poll, the task has polled another shard, and has not waited.
    YieldAfterOtherShard,
}

/// The times are on tokio's clock, so that the real time cannot change a simulated run.
#[derive(Default)]
pub(crate) enum Streak {
    /// The shard has waited for work. Its next streak is usually a single poll, so that one spends nothing.
    #[default]
    Waited,
    Running {
        began: Instant,
        polls: u32,
        /// As of this shard's last poll.
        seen: Progress,
    },
    Yielded {
        /// When this shard first saw the polls that `seen` counts.
        since: Instant,
        repeats: u32,
        seen: Progress,
    },
}

impl Streak {
    /// Decides whether a shard with work may poll, and counts the poll if so.
    ///
    /// `was_full` says that the last poll has ended at its limit in bytes, which also ends its streak.
    #[inline]
    pub(crate) fn next(&mut self, caller: Caller, was_full: bool) -> Next {
        let is_application = caller == Caller::Application;
        match self {
            Self::Running { began, polls, seen }
                if !was_full && *polls < POLLS_MAX && began.elapsed() < TIME_MAX =>
            {
                *polls += 1;
                *seen = count_poll();
                return Next::Poll;
            }
            &mut Self::Running { seen, .. } => {
                let can_see_waits = is_application && has_budget();
                if !(can_see_waits && spend_new_budget()) {
                    let now = PROGRESS.get();
                    *self = Self::Yielded { since: Instant::now(), repeats: 0, seen: now };
                    let has_other_polled = now.rounds == seen.rounds && now.polls != seen.polls;
                    return if can_see_waits && has_other_polled {
                        Next::YieldAfterOtherShard
                    } else {
                        Next::Yield
                    };
                }
            }
            Self::Yielded { since, repeats, seen } if is_application => {
                if !spend_new_budget() && *repeats < REPEATS_MAX && continue_round(since, seen) {
                    *repeats += 1;
                    return Next::Yield;
                }
            }
            Self::Yielded { .. } | Self::Waited => {}
        }
        *self = Self::Running { began: Instant::now(), polls: 1, seen: count_poll() };
        Next::Poll
    }

    /// Records that the task has let the ready tasks run. Their time is not that of the shard. The runtime
    /// need not have polled its sockets, so the streak goes on.
    #[cfg(feature = "cluster")]
    pub(crate) fn restart_clock(&mut self) {
        if let Self::Running { began, .. } = self {
            *began = Instant::now();
        }
    }
}

/// Pays for a streak. That succeeds only once each time that the task runs, so it begins a new round.
fn spend_new_budget() -> bool {
    let is_new = spend_over_half();
    if is_new {
        end_round();
    }
    is_new
}

/// Returns whether the round in which a shard has yielded goes on. Ends it if its time is over.
fn continue_round(since: &mut Instant, seen: &mut Progress) -> bool {
    let now = PROGRESS.get();
    if now.rounds != seen.rounds {
        return false;
    }
    if now.polls != seen.polls {
        (*since, *seen) = (Instant::now(), now);
    } else if since.elapsed() >= TIME_MAX {
        end_round();
        return false;
    }
    true
}

fn end_round() {
    let before = PROGRESS.get();
    PROGRESS.set(Progress { rounds: before.rounds + 1, ..before });
}

#[inline]
fn count_poll() -> Progress {
    let before = PROGRESS.get();
    PROGRESS.set(Progress { polls: before.polls + 1, ..before });
    PROGRESS.get()
}
