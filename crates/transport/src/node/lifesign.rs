//! Signs of life while the embedder works: a thread that pings the peers when shard 0 does not.
//!
//! Shard 0 pings for all links of its node, whichever shard has them. While its embedder works on one event it can't,
//! and the peers would take that for the end of this replica.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::shared::Shared;
use crate::driver::Socket;
use crate::sys::start_thread;

/// How long it takes at most until it is looked again: a reload may have turned heartbeats on, or made them faster.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Starts the thread. It ends when the node does.
pub(super) fn start<S: Socket>(shared: &Arc<Shared<S>>, busy_max: Duration) -> std::io::Result<()> {
    let shared = Arc::downgrade(shared);
    start_thread("replink-lifesign", move || run(&shared, busy_max))
}

fn run<S: Socket>(shared: &Weak<Shared<S>>, busy_max: Duration) {
    let mut spoke = Instant::now();
    while let Some(shared) = shared.upgrade().filter(|shared| !shared.is_stopped()) {
        let (interval, now) = (shared.settings().mesh.heartbeat_interval, Instant::now());
        let wait = until_next(spoke, interval, now);
        if wait.is_zero() {
            speak_for(&shared, interval, busy_max, now);
            spoke = now;
        }
        drop(shared);
        thread::sleep(if wait.is_zero() { until_next(spoke, interval, now) } else { wait });
    }
}

/// How long to wait until it is time to speak, or to look again.
fn until_next(spoke: Instant, interval: Duration, now: Instant) -> Duration {
    if interval.is_zero() {
        return LOOK_AGAIN;
    }
    (spoke + interval).saturating_duration_since(now).min(LOOK_AGAIN)
}

/// Pings on all links if shard 0 has missed its time to, and not for longer than `busy_max`.
fn speak_for<S: Socket>(shared: &Shared<S>, interval: Duration, busy_max: Duration, now: Instant) {
    let Some(clock) = shared.clocks.first() else { return };
    if clock.waits.load(Ordering::Relaxed) {
        return;
    }
    let looked = shared.instant(clock.looked.load(Ordering::Relaxed));
    let busy = now.saturating_duration_since(looked);
    if (interval..=busy_max).contains(&busy) {
        for link in shared.routes.all() {
            if link.ping(now) {
                shared.after_write(&link);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_is_seen_within_a_second() {
        let start = Instant::now();
        let wait = |interval, after| {
            until_next(start, Duration::from_millis(interval), start + Duration::from_millis(after))
                .as_millis()
        };
        assert_eq!([wait(600_000, 0), wait(0, 5000)], [1000, 1000]);
        assert_eq!([wait(500, 0), wait(500, 499), wait(500, 500), wait(500, 9000)], [500, 1, 0, 0]);
    }
}
