//! [`Pulse`]: when to ping, and when the peer has been silent for too long.

use std::time::{Duration, Instant};

use replink_frame::Version;

use crate::Heartbeat;
use crate::mesh::{ARRIVING_INTERVAL, LEAVE_MAX};

/// The heartbeat state of one link. Each end pings at its own interval.
#[derive(Debug)]
pub(super) struct Pulse {
    heartbeat: Heartbeat,
    mode: Mode,
    ping_at: Option<Instant>,
    /// When the peer last showed liveness (C-1).
    heard_at: Instant,
    /// Whether the peer has had more time since then; see `extend_if_not_pinged`.
    is_extended: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// Version 1 has no pings (H-13).
    Never,
    /// Heartbeats are off. The peer may have them on, and then relies on pongs. While its pings are `stuck` behind a
    /// frame, it gets no pongs, so this end pings instead (C-2).
    OnDemand {
        stuck: bool,
    },
    Regular,
}

impl Pulse {
    pub(super) fn new(heartbeat: Heartbeat, version: Version, now: Instant) -> Self {
        let mode = match version {
            Version::V2 if heartbeat.interval().is_zero() => Mode::OnDemand { stuck: true },
            Version::V2 => Mode::Regular,
            Version::V1 => Mode::Never,
        };
        let ping_at = (mode == Mode::Regular).then(|| now + heartbeat.interval());
        Self { heartbeat, mode, ping_at, heard_at: now, is_extended: false }
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        self.heartbeat
    }

    /// Returns the time limit of a graceful close (C-3).
    pub(super) fn leave_max(&self) -> Duration {
        if self.heartbeat.timeout().is_zero() { LEAVE_MAX } else { self.heartbeat.timeout() }
    }

    /// Records whether the peer's pings wait behind a frame that has not fully arrived, or has not been taken.
    #[inline]
    pub(super) fn set_stuck(&mut self, is_stuck: bool) {
        if let Mode::OnDemand { stuck } = &mut self.mode {
            *stuck = is_stuck;
            if !is_stuck {
                self.ping_at = None;
            }
        }
    }

    pub(super) fn handle_heard(&mut self, now: Instant) {
        self.heard_at = now;
        self.is_extended = false;
    }

    /// Returns whether a ping is due, and if so schedules the next one.
    pub(super) fn take_ping(&mut self, now: Instant) -> bool {
        let interval = match self.mode {
            Mode::Never | Mode::OnDemand { stuck: false } => return false,
            Mode::OnDemand { stuck: true } => ARRIVING_INTERVAL,
            Mode::Regular => self.heartbeat.interval(),
        };
        self.extend_if_not_pinged(now);
        let is_due = *self.ping_at.get_or_insert(now + interval) <= now;
        if is_due {
            // Schedule from now, so that a late ping does not cause a burst.
            self.ping_at = Some(now + interval);
        }
        is_due
    }

    pub(super) fn ping_at(&self) -> Option<Instant> {
        self.ping_at
    }

    /// Returns when the peer counts as silent, unless it is heard before.
    pub(super) fn silent_at(&self) -> Option<Instant> {
        (self.mode == Mode::Regular).then(|| self.heard_at + self.heartbeat.timeout())
    }

    /// Returns how long the peer has been silent, if that is too long.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.silent_at().filter(|&at| at <= now).map(|_| now - self.heard_at)
    }

    /// If this end did not run, it sent no ping, and the peer's silence means nothing. In that case this gives the
    /// peer `timeout - interval` to answer the next ping, once.
    fn extend_if_not_pinged(&mut self, now: Instant) {
        let interval = self.heartbeat.interval();
        let has_missed_ping = self.ping_at.is_some_and(|at| at + interval <= now);
        if has_missed_ping && !self.is_extended && self.silence(now).is_some() {
            self.heard_at = now.checked_sub(interval).unwrap_or(now);
            self.is_extended = true;
        }
    }
}
