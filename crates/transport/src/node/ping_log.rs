//! [`PingLog`]: the pings of one link, and the round trip that the statistics show.
//!
//! That figure is meant to judge the peer and the network. So it differs from the mesh's estimate, which
//! decides timeouts, in two ways:
//!
//! - It grows while a ping goes unanswered, although there is no new sample.
//! - It ignores a ping whose pong has mostly waited behind our own input.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use crate::proto::mesh::{PINGS_IN_FLIGHT_MAX, RoundTrip};

/// Our own delay excuses the peer only from this length on. A busy embedder causes shorter ones all the time.
const OWN_DELAY_MIN: Duration = Duration::from_millis(10);

/// A point in time, with the link's own delay up to it.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) at: Instant,
    /// For how long, in total, the embedder has kept the link from being read.
    pub(super) own_delay: Duration,
}

impl Moment {
    /// Returns the time since `earlier`, unless our own delay makes up most of it.
    fn waited_for_peer_since(self, earlier: Self) -> Option<Duration> {
        let waited = self.at.saturating_duration_since(earlier.at);
        (self.own_delay.saturating_sub(earlier.own_delay) < OWN_DELAY_MIN.max(waited / 2)).then_some(waited)
    }
}

/// Consecutive pings without a pong. There is only one, unless the log was full.
struct Unanswered {
    first: u64,
    last: u64,
    /// When the first was sent.
    sent: Moment,
}

/// The pings that any thread has sent on a link.
#[derive(Default)]
pub(super) struct PingLog {
    /// The counter and send time of each ping that the mesh has not learned of yet. The keepalive thread
    /// cannot reach the mesh.
    unreported: Vec<(u64, Instant)>,
    /// The oldest is first.
    unanswered: VecDeque<Unanswered>,
    measured: Option<RoundTrip>,
}

impl PingLog {
    pub(super) fn handle_sent(&mut self, counter: u64, sent: Moment) {
        if self.unreported.len() == PINGS_IN_FLIGHT_MAX {
            self.unreported.remove(0);
        }
        self.unreported.push((counter, sent.at));
        let is_full = self.unanswered.len() == PINGS_IN_FLIGHT_MAX;
        match self.unanswered.back_mut() {
            Some(newest) if is_full => newest.last = counter,
            _ => self.unanswered.push_back(Unanswered { first: counter, last: counter, sent }),
        }
    }

    /// Takes the pings sent since the last call.
    pub(super) fn take_unreported(&mut self) -> Vec<(u64, Instant)> {
        mem::take(&mut self.unreported)
    }

    /// Settles the ping that `echo` names, and all earlier ones. Returns the sample, if the pong gives one.
    pub(super) fn handle_pong(&mut self, echo: u64, now: Moment) -> Option<Duration> {
        let index = self.unanswered.iter().position(|pings| (pings.first..=pings.last).contains(&echo))?;
        let Unanswered { first, last, sent } = self.unanswered[index];
        self.unanswered.drain(..index + usize::from(echo == last));
        let sample = now.waited_for_peer_since(sent).filter(|_| first == last)?;
        self.measured = Some(RoundTrip::after(self.measured, sample));
        Some(sample)
    }

    /// Returns the measured round trip, raised to the age of the oldest ping that the peer has left
    /// unanswered.
    pub(super) fn round_trip(&self, now: Moment) -> Option<RoundTrip> {
        let RoundTrip { last, smoothed } = self.measured?;
        let age = self
            .unanswered
            .iter()
            .find_map(|pings| now.waited_for_peer_since(pings.sent))
            .unwrap_or_default();
        Some(RoundTrip { last: last.max(age), smoothed: smoothed.max(age) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a log whose first ping was answered after a second, and a way to name later moments in
    /// seconds.
    fn measured_log() -> (PingLog, impl Fn(u32, u32) -> Moment) {
        let start = Instant::now();
        let moment = move |at, own_delay| Moment { at: start + SECOND * at, own_delay: SECOND * own_delay };
        let mut log = PingLog::default();
        log.handle_sent(1, moment(0, 0));
        assert_eq!(log.round_trip(moment(1, 0)), None);
        assert_eq!(log.handle_pong(1, moment(1, 0)), Some(SECOND));
        (log, moment)
    }

    #[test]
    fn the_oldest_unanswered_ping_counts_however_many_follow() {
        let (mut log, moment) = measured_log();
        for counter in 2..1000 {
            log.handle_sent(counter.into(), moment(counter, 0));
        }
        assert_eq!(log.round_trip(moment(1000, 0)), Some(RoundTrip::new(SECOND * 998)));
        log.handle_pong(500, moment(1000, 0));
        assert!(log.round_trip(moment(1000, 0)).unwrap().last >= SECOND * 499);
        log.handle_pong(999, moment(1000, 0));
        assert_eq!(log.round_trip(moment(1000, 0)), Some(RoundTrip::new(SECOND)));
    }

    #[test]
    fn our_own_delay_does_not_count_against_the_peer() {
        let (mut log, moment) = measured_log();
        log.handle_sent(2, moment(2, 0));
        assert_eq!(log.round_trip(moment(60, 57)), Some(RoundTrip::new(SECOND)));
        assert_eq!(log.handle_pong(2, moment(60, 57)), None);
        log.handle_sent(3, moment(61, 57));
        assert_eq!(log.round_trip(moment(70, 58)), Some(RoundTrip::new(SECOND * 9)));
    }

    #[test]
    fn a_pong_for_no_ping_settles_nothing() {
        let (mut log, moment) = measured_log();
        log.handle_sent(2, moment(2, 0));
        assert_eq!([1, 3].map(|echo| log.handle_pong(echo, moment(3, 0))), [None; 2]);
        assert_eq!(log.round_trip(moment(9, 0)), Some(RoundTrip::new(SECOND * 7)));
    }
}
