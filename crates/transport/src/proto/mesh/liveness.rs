//! The evidence that the process at the other end of a link is alive (C-1).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_handshake::Peer;

use super::MeshSettings;

/// When a link's peer was last heard, and when it was last provably alive.
pub(super) struct Liveness {
    up_since: Instant,
    heard: Instant,
    /// The latest time at which the peer was provably alive: the handshake, the import, or the time at which
    /// the last answered ping was sent. Other traffic, sealed or not, may have been delayed by an attacker
    /// since the peer died.
    alive_at: Instant,
    /// The address of another process that was refused in favour of this link, and the time of the refusal.
    rival: Option<(SocketAddr, Instant)>,
    /// The address of a link from another host that replaced this one, and when it did.
    replacement: Option<(SocketAddr, Instant)>,
}

/// The addresses of other processes that a pong has shown to be running at the same time as the link's peer.
pub(super) struct OtherProcesses {
    /// See [`Liveness::set_rival`].
    pub(super) rival: Option<SocketAddr>,
    /// See [`Liveness::set_replacement`].
    pub(super) replacement: Option<SocketAddr>,
}

impl Liveness {
    pub(super) fn new(now: Instant) -> Self {
        Self { up_since: now, heard: now, alive_at: now, rival: None, replacement: None }
    }

    /// Returns how long the link is known to have worked. With heartbeats, only the time until the peer was
    /// last heard counts.
    pub(super) fn up_for(&self, peer: &Peer, settings: &MeshSettings, now: Instant) -> Duration {
        let until = if settings.pings(peer) { self.heard } else { now };
        until.saturating_duration_since(self.up_since)
    }

    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard)
    }

    /// Returns when the link times out if nothing more is received.
    pub(super) fn silent_at(&self, peer: &Peer, settings: &MeshSettings) -> Option<Instant> {
        settings.pings(peer).then(|| self.heard + settings.heartbeat_timeout)
    }

    /// Whether the peer was provably alive within the last `window`.
    pub(super) fn was_alive_within(&self, window: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.alive_at) <= window
    }

    pub(super) fn handle_heard(&mut self, now: Instant) {
        self.heard = self.heard.max(now);
    }

    /// Records the pong for a ping that was `sent` at that time.
    pub(super) fn handle_pong(&mut self, sent: Instant, now: Instant) {
        self.handle_heard(now);
        self.alive_at = self.alive_at.max(sent); // C-1: the pong itself may have been delayed
    }

    /// Records a process that was refused in favour of this link. It is not reported yet, because this link's
    /// process may have just died.
    ///
    /// A rival whose handshake `began` before this link came up is ignored. It may be the dead predecessor,
    /// whose last handshake frame arrived late.
    pub(super) fn set_rival(&mut self, address: SocketAddr, began: Instant, now: Instant) {
        if began >= self.up_since {
            self.rival.get_or_insert((address, now));
        }
    }

    /// Records that a link from `address`, with the same incarnation, replaces this one. If this link answers
    /// a later ping, the two links belong to different processes.
    pub(super) fn set_replacement(&mut self, address: SocketAddr, now: Instant) {
        self.replacement = Some((address, now));
    }

    /// Returns the rival and the replacement, each once, if the peer was provably alive after they appeared.
    pub(super) fn take_other_processes(&mut self) -> OtherProcesses {
        let confirm = |other: &mut Option<(SocketAddr, Instant)>| {
            other.take_if(|&mut (_, since)| self.alive_at >= since).map(|(address, _)| address)
        };
        OtherProcesses { rival: confirm(&mut self.rival), replacement: confirm(&mut self.replacement) }
    }

    /// Applies a reduced `heartbeat_timeout` without timing out a quiet link on the spot. The link keeps its
    /// old deadline or gets the full new timeout from `now`, whichever ends sooner.
    pub(super) fn apply_shorter_timeout(
        &mut self,
        before: &MeshSettings,
        settings: &MeshSettings,
        now: Instant,
    ) {
        let timeout = settings.heartbeat_timeout;
        if timeout < before.heartbeat_timeout {
            let silent_at = (self.heard + before.heartbeat_timeout).min(now + timeout);
            self.heard = silent_at.checked_sub(timeout).map_or(self.heard, |heard| heard.max(self.heard));
        }
    }

    /// Forgets the silence so far, which means nothing if heartbeats were off.
    pub(super) fn reset_silence(&mut self, now: Instant) {
        self.heard = now;
    }
}
