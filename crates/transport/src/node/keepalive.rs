//! The keepalive thread, which pings the peers while a shard is busy, and warns if a shard is not polled.
//!
//! The thread must never log, nor take a lock under which another thread logs. The server's subscriber may
//! block or panic, and a blocked log is a common reason for a busy shard.

use std::io;
use std::sync::Weak;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use super::shared::Shared;
use crate::os::driver::Socket;
use crate::proto::live::pulse::pings_faster_when_stuck;
use crate::proto::mesh::{ARRIVING_INTERVAL, Warned};
use crate::sys::start_thread;

/// The keepalive thread's longest sleep. A reload may enable heartbeats or shorten their interval.
const KEEPALIVE_SLEEP_MAX: Duration = Duration::from_secs(1);

/// How long a shard may go without a poll before the thread warns of it.
const UNPOLLED_MAX: Duration = Duration::from_secs(2);

/// Starts the thread that pings peers while a shard is busy, for up to `busy_max` at a time. It ends when the
/// node does.
///
/// While the embedder handles an event, its shard does nothing, and peers would declare this replica dead.
/// The thread stands in for two things:
///
/// - the regular pings, which shard 0 sends on every link, whichever shard owns it;
/// - the owner's pongs, if the regular pings are too rare for a peer with a faster heartbeat (C-2).
pub(super) fn spawn_keepalive<S: Socket>(node: Weak<Shared<S>>, busy_max: Duration) -> io::Result<()> {
    start_thread("replink-ping", move || {
        let mut regular = Rounds { last: Instant::now() };
        let mut stand_ins = Rounds { last: Instant::now() };
        let mut polls = PollWatch::default();
        let mut sleep = Duration::ZERO;
        while let Some(node) = node.upgrade().filter(|node| !node.lifecycle.is_stopped()) {
            let interval = node.settings.current().mesh.heartbeat_interval;
            let now = Instant::now();
            let is_busy = |shard, at_least| {
                node.busy_for(shard, now).is_some_and(|busy| (at_least..=busy_max).contains(&busy))
            };
            if regular.take_due(interval, now) && is_busy(0, interval) {
                node.ping_links(|_| true, now);
            }
            let stand_in_interval =
                if pings_faster_when_stuck(interval) { ARRIVING_INTERVAL } else { Duration::ZERO };
            if stand_ins.take_due(stand_in_interval, now) {
                let is_stuck = |owner: usize| {
                    node.clocks[owner].has_backlog(node.nanos(now))
                        || (is_busy(owner, ARRIVING_INTERVAL / 2) && !node.waits_in_outer_loop(owner))
                };
                node.ping_links(is_stuck, now);
            }
            polls.check(&node, sleep, now);
            drop(node); // Do not keep the node alive while sleeping.
            sleep = regular.sleep(interval, now).min(stand_ins.sleep(stand_in_interval, now));
            thread::sleep(sleep);
        }
    })
    .map(drop)
}

/// The schedule of one kind of the keepalive thread's pings. An interval of zero means that there are none.
struct Rounds {
    last: Instant,
}

impl Rounds {
    /// Returns whether a round is due, and if so counts it as done.
    fn take_due(&mut self, interval: Duration, now: Instant) -> bool {
        let is_due = self.sleep(interval, now).is_zero();
        if is_due {
            self.last = now;
        }
        is_due
    }

    /// Returns how long to sleep until the next round, or until the settings should be read again.
    fn sleep(&self, interval: Duration, now: Instant) -> Duration {
        if interval.is_zero() {
            return KEEPALIVE_SLEEP_MAX;
        }
        (self.last + interval).saturating_duration_since(now).min(KEEPALIVE_SLEEP_MAX)
    }
}

/// Finds the shards that the server does not poll.
///
/// It adds up the sleeps that the thread has asked for, and does not read the clock. So if the whole process
/// is stopped, that counts as at most one sleep.
#[derive(Default)]
struct PollWatch {
    /// One for each shard.
    gaps: Vec<PollGap>,
    log: LatePollLog,
}

#[derive(Clone, Default)]
struct PollGap {
    last_poll: Option<u64>,
    observed_for: Duration,
}

impl PollWatch {
    /// Looks at each shard, after a sleep of the length `slept`.
    fn check<S: Socket>(&mut self, node: &Shared<S>, slept: Duration, now: Instant) {
        self.gaps.resize(node.clocks.len(), PollGap::default());
        for (shard, gap) in self.gaps.iter_mut().enumerate() {
            let last_poll = node.clocks[shard].unpolled_since();
            if last_poll.is_none() || last_poll != gap.last_poll {
                *gap = PollGap { last_poll, observed_for: Duration::ZERO };
                continue;
            }
            gap.observed_for += slept;
            // An outer loop may wait for as long as `Shard::timeout` says. Well after that, its thread must
            // be blocked.
            let may_wait =
                node.waits_in_outer_loop(shard) && gap.observed_for < 2 * node.settings.idle_poll_interval();
            if gap.observed_for >= UNPOLLED_MAX && !may_wait {
                self.log.warn(node.replica, shard, gap.observed_for, now);
            }
        }
    }
}

/// Logs late polls at a limited rate, each on a short-lived thread.
#[derive(Default)]
struct LatePollLog {
    warned: Warned<()>,
    /// The thread of the last warning. No other starts while it runs, so a blocked log holds only one.
    writer: Option<JoinHandle<()>>,
}

impl LatePollLog {
    fn warn(&mut self, replica: ReplicaId, shard: usize, unpolled_for: Duration, now: Instant) {
        let is_writing = self.writer.as_ref().is_some_and(|writer| !writer.is_finished());
        if is_writing || !self.warned.is_due((), now) {
            return;
        }
        let write = move || {
            tracing::warn!(
                %replica,
                shard,
                "shard {shard} has not been polled for over {} s, so its links stand still; look for a blocking \
                 call or long work on its thread, and for an await in the task that polls it",
                unpolled_for.as_secs()
            );
        };
        // Without a thread, the warning is dropped, because the pings matter more.
        self.writer = start_thread("replink-warn", write).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keepalive_thread_notices_a_reload_within_a_second() {
        let start = Instant::now();
        let sleep = |interval, after| {
            let now = start + Duration::from_millis(after);
            Rounds { last: start }.sleep(Duration::from_millis(interval), now).as_millis()
        };
        assert_eq!([sleep(600_000, 0), sleep(0, 5000)], [1000, 1000]);
        assert_eq!([sleep(500, 0), sleep(500, 499), sleep(500, 500), sleep(500, 9000)], [500, 1, 0, 0]);
    }
}
