//! [`Pulse`]: when to ping, and when the peer has been silent for too long.

use std::time::{Duration, Instant};

use replink_frame::Version;

use crate::Heartbeat;
use crate::mesh::{ARRIVING_INTERVAL, LEAVE_MAX};

/// The heartbeat state of one link. Each end pings at its own interval.
#[derive(Debug)]
pub(super) struct Pulse {
    heartbeat: Heartbeat,
    /// Version 1 has no pings (H-13).
    has_pings: bool,
    /// The next regular ping, or `None` without heartbeats.
    ping_at: Option<Instant>,
    peer_pings: PeerPings,
    /// When the peer last showed liveness (C-1).
    heard_at: Instant,
    /// Whether the peer has had more time since then; see `extend_if_not_pinged`.
    is_extended: bool,
}

/// Whether the peer's pings get through. The peer may have a faster heartbeat than this end, and then relies on pongs.
#[derive(Clone, Copy, Debug)]
enum PeerPings {
    Answered,
    /// They wait behind a frame that has not fully arrived, or has not been taken. So this end pings instead (C-2), next
    /// at `ping_at`. That is `None` until the time has been looked at.
    Stuck {
        ping_at: Option<Instant>,
    },
}

impl Pulse {
    pub(super) fn new(heartbeat: Heartbeat, version: Version, now: Instant) -> Self {
        let has_pings = version == Version::V2;
        let ping_at = (has_pings && !heartbeat.interval().is_zero()).then(|| now + heartbeat.interval());
        let peer_pings = PeerPings::Stuck { ping_at: None }; // This end has not begun to read.
        Self { heartbeat, has_pings, ping_at, peer_pings, heard_at: now, is_extended: false }
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        self.heartbeat
    }

    /// Returns the time limit of a graceful close (C-3).
    pub(super) fn leave_max(&self) -> Duration {
        if self.heartbeat.timeout().is_zero() { LEAVE_MAX } else { self.heartbeat.timeout() }
    }

    /// Records whether the peer's pings wait behind a frame.
    #[inline]
    pub(super) fn set_stuck(&mut self, is_stuck: bool) {
        match (self.peer_pings, is_stuck) {
            (_, false) => self.peer_pings = PeerPings::Answered,
            (PeerPings::Answered, true) => self.peer_pings = PeerPings::Stuck { ping_at: None },
            (PeerPings::Stuck { .. }, true) => {}
        }
    }

    pub(super) fn handle_heard(&mut self, now: Instant) {
        self.heard_at = now;
        self.is_extended = false;
    }

    /// Returns whether a ping is due, and if so schedules the next one.
    pub(super) fn take_ping(&mut self, now: Instant) -> bool {
        self.extend_if_not_pinged(now);
        let is_due = self.ping_at().is_some_and(|at| at <= now);
        // Schedule from now, so that a late ping does not cause a burst.
        if let Some(ping_at) = self.ping_at.as_mut().filter(|_| is_due) {
            *ping_at = now + self.heartbeat.interval();
        }
        if let PeerPings::Stuck { ping_at } = &mut self.peer_pings
            && self.has_pings
            && (is_due || ping_at.is_none())
        {
            *ping_at = Some(now + ARRIVING_INTERVAL);
        }
        is_due
    }

    /// Returns the time of the next ping.
    pub(super) fn ping_at(&self) -> Option<Instant> {
        match self.peer_pings {
            PeerPings::Answered => self.ping_at,
            PeerPings::Stuck { ping_at } => [self.ping_at, ping_at].into_iter().flatten().min(),
        }
    }

    /// Returns when the peer counts as silent, unless it is heard before.
    pub(super) fn silent_at(&self) -> Option<Instant> {
        self.ping_at.map(|_| self.heard_at + self.heartbeat.timeout())
    }

    /// Returns how long the peer has been silent, if that is too long.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.silent_at().filter(|&at| at <= now).map(|_| now - self.heard_at)
    }

    /// If this end did not run, it sent no ping and read nothing, and the peer's silence means nothing. In that case this
    /// gives the peer its usual time to answer the next ping, once.
    fn extend_if_not_pinged(&mut self, now: Instant) {
        let interval = self.heartbeat.interval();
        let time_to_answer = self.heartbeat.timeout().saturating_sub(interval);
        let has_missed_ping = self.ping_at.is_some_and(|at| at + interval.min(time_to_answer / 2) <= now);
        if has_missed_ping && !self.is_extended && self.silence(now).is_some() {
            self.heard_at = now.checked_sub(interval).unwrap_or(now);
            self.is_extended = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_this_end_is_not_held_against_a_peer_with_a_tight_timeout() {
        let start = Instant::now();
        let heartbeat = Heartbeat::new(Duration::from_secs(1), Duration::from_millis(1500));
        let mut pulse = Pulse::new(heartbeat, Version::V2, start);
        let resumed = start + Duration::from_millis(1650);
        assert!(pulse.take_ping(resumed));
        assert_eq!(pulse.silence(resumed), None);
        assert_eq!(pulse.silent_at(), Some(resumed + Duration::from_millis(500)));
    }
}
