//! Keepalive pings and detection of a silent peer.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use replink_transport::frame::Version;
use replink_transport::mesh::{ARRIVING_INTERVAL, LEAVE_MAX};
use tokio::time::Instant;

use crate::StreamEndpoint;
use crate::timer::Timer;

/// The heartbeat state of one link. Each end pings at its own interval.
pub(super) struct Heartbeat {
    /// Zero if heartbeats are off, by configuration or in version 1 (H-13).
    interval: Duration,
    timeout: Duration,
    /// Whether the link has control frames at all.
    has_pings: bool,
    /// When the peer last showed liveness (C-1).
    last_activity: Instant,
    ping_at: Option<Instant>,
    /// Whether the silence deadline has been extended since then; see `extend_if_not_pinged`.
    extended: bool,
    timer: Timer,
}

/// An action that the heartbeat requires now.
pub(super) enum Due {
    Ping,
    /// The peer has been silent for this long.
    Silent(Duration),
}

impl Heartbeat {
    pub(super) fn new(endpoint: &StreamEndpoint, version: Version) -> Self {
        let has_pings = version == Version::V2;
        let interval = if has_pings { endpoint.heartbeat_interval } else { Duration::ZERO };
        let (timeout, now) = (endpoint.heartbeat_timeout, Instant::now());
        let ping_at = (!interval.is_zero()).then(|| now + interval);
        Self {
            interval,
            timeout,
            has_pings,
            last_activity: now,
            ping_at,
            extended: false,
            timer: Timer::default(),
        }
    }

    /// Returns the time limit for a graceful close (C-3).
    pub(super) fn leave_max(&self) -> Duration {
        if self.timeout.is_zero() { LEAVE_MAX } else { self.timeout }
    }

    /// Waits until `until`, reusing the heartbeat's timer.
    pub(super) fn poll_until(&mut self, until: Instant, context: &mut Context<'_>) -> Poll<()> {
        self.timer.poll_deadline(until, context)
    }

    /// Waits until a ping is due or the peer has timed out. Call this only after all received bytes are
    /// decoded.
    ///
    /// `saw_activity` is whether those bytes counted as liveness. `mid_frame` is whether a frame has partly
    /// arrived.
    pub(super) fn poll(
        &mut self,
        saw_activity: bool,
        mid_frame: bool,
        context: &mut Context<'_>,
    ) -> Poll<Due> {
        let enabled = !self.interval.is_zero();
        if saw_activity {
            (self.last_activity, self.extended) = (Instant::now(), false);
        }
        self.extend_if_not_pinged();
        loop {
            let now = Instant::now();
            if self.has_pings && !enabled {
                // C-2: the peer's pings are stuck behind the frame, so ping even with heartbeats off.
                self.ping_at = mid_frame.then(|| self.ping_at.unwrap_or(now + ARRIVING_INTERVAL));
            }
            let silent_at = enabled.then(|| self.last_activity + self.timeout);
            if silent_at.is_some_and(|at| at <= now) {
                return Poll::Ready(Due::Silent(now - self.last_activity));
            }
            if self.ping_at.is_some_and(|at| at <= now) {
                // Schedule from now, so that a late ping does not cause a burst.
                self.ping_at = Some(now + if enabled { self.interval } else { ARRIVING_INTERVAL });
                return Poll::Ready(Due::Ping);
            }
            let Some(due) = [silent_at, self.ping_at].into_iter().flatten().min() else {
                return Poll::Pending;
            };
            ready!(self.timer.poll(due, context));
        }
    }

    /// Returns whether a ping is due while the caller works through buffered frames, and if so schedules the
    /// next one. The peer's pings are stuck behind those frames, so it gets no pongs (C-2).
    pub(super) fn take_ping(&mut self) -> bool {
        let interval = if self.interval.is_zero() { ARRIVING_INTERVAL } else { self.interval };
        let now = Instant::now();
        let is_due = self.has_pings && *self.ping_at.get_or_insert(now + interval) <= now;
        if is_due {
            self.ping_at = Some(now + interval);
        }
        is_due
    }

    /// If the link was not polled, no ping was sent, and the peer's silence means nothing. In that case this
    /// gives the peer `timeout - interval` to answer the next ping, once.
    fn extend_if_not_pinged(&mut self) {
        let (enabled, now) = (!self.interval.is_zero(), Instant::now());
        let missed_ping = enabled && self.ping_at.is_some_and(|at| at + self.interval <= now);
        if missed_ping && self.last_activity + self.timeout <= now && !self.extended {
            (self.last_activity, self.extended) = (now - self.interval, true);
        }
    }
}
