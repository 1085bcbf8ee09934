//! The mesh's state for one link: liveness, pings, renewal timers and graceful close.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_frame::{GoodbyeReason, Version};
use replink_handshake::{Authentication, Peer, Side};

use super::redial::Jitter;
use super::{
    ARRIVING_INTERVAL, DownReason, LANES_WAIT_MAX, MeshSettings, PINGS_UNDER_WAY_MAX, RETIRE_SPREAD,
};

/// The state of one established link. The link is *up* until `closing` is set.
pub(super) struct LinkState {
    pub(super) peer: Peer,
    pub(super) address: SocketAddr,
    since: Instant,
    /// Whether the link was imported from another process. Its true age is then unknown, so it counts as old.
    pub(super) imported: bool,
    heard: Instant,
    /// The latest time at which the peer was provably alive (C-1): the handshake, the import, or the time at
    /// which the last answered ping was sent.
    alive_at: Instant,
    pings: Pings,
    /// The address of another process that was refused in favour of this link, and the time of the refusal.
    /// It is reported as a duplicate once this link answers a ping sent after that time.
    rival: Option<(SocketAddr, Instant)>,
    /// The address of a link from another host that replaced this one, and when it did. If this link answers a
    /// ping sent after that time, the two links belong to different processes.
    replacement: Option<(SocketAddr, Instant)>,
    /// Whether a frame is partly received.
    arriving: bool,
    /// When to act on a link whose key or terms are no longer accepted. The dialer renews the link; the
    /// acceptor closes it.
    pub(super) retire_at: Option<Instant>,
    /// When the link's key or terms stopped being accepted.
    pub(super) retired_since: Option<Instant>,
    /// When to renew the link because of `link_max_age`.
    pub(super) renew_at: Option<Instant>,
    /// When to renew the link because this end now offers more protection, or because the peer's address
    /// changed.
    pub(super) upgrade_at: Option<Instant>,
    /// Whether a successor is being established.
    pub(super) renewing: bool,
    /// The peer's goodbye, if it arrived before the successor did, and the deadline for that successor. The
    /// link stays up for sending until then.
    pub(super) peer_goodbye: Option<(GoodbyeReason, Instant)>,
    /// Set when this end queues its goodbye.
    pub(super) closing: Option<Closing>,
}

/// Round-trip times measured by a link's pings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RoundTrip {
    /// The most recent sample.
    pub last: Duration,
    /// An exponential moving average in which each new sample has a weight of 1/8.
    pub smoothed: Duration,
}

impl RoundTrip {
    /// Creates the estimate from a first sample.
    pub fn new(last: Duration) -> Self {
        Self { last, smoothed: last }
    }
}

fn can_be_renewed(peer: &Peer) -> bool {
    peer.side == Side::Dialer && peer.version == Version::V2
}

/// Returns when a link that came up at `since` is renewed for its age. Up to a tenth of the age is subtracted
/// at random, so that links do not all renew at once.
fn renew_at(peer: &Peer, settings: &MeshSettings, since: Instant, jitter: &mut Jitter) -> Option<Instant> {
    let age = settings.link_max_age;
    let spread = jitter.within(age / 10);
    // Renew no more often than a flapping link is redialed.
    let too_old = (can_be_renewed(peer) && !age.is_zero()).then(|| since + age.max(settings.stay_up_min()));
    too_old.map(|at| at.checked_sub(spread).unwrap_or(at))
}

#[derive(Default)]
struct Pings {
    next: Option<Instant>,
    /// Whether heartbeats are on. Otherwise pings are sent only while a frame is arriving.
    heartbeats: bool,
    /// The counters and send times of unanswered pings, oldest first.
    in_flight: VecDeque<(u64, Instant)>,
    round_trip: Option<RoundTrip>,
    /// The shortest round trip seen. An attacker who delays pongs can inflate the other values, but not this
    /// one.
    shortest: Duration,
}

impl LinkState {
    pub(super) fn new(
        peer: Peer,
        address: SocketAddr,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) -> Self {
        let next = settings.pings(&peer).then(|| now + settings.heartbeat_interval);
        Self {
            peer,
            address,
            since: now,
            imported: false,
            heard: now,
            alive_at: now,
            pings: Pings { next, heartbeats: settings.pings(&peer), ..Pings::default() },
            rival: None,
            replacement: None,
            arriving: false,
            retire_at: None,
            retired_since: None,
            renew_at: renew_at(&peer, settings, now, jitter),
            upgrade_at: None,
            renewing: false,
            peer_goodbye: None,
            closing: None,
        }
    }

    /// Whether this end can start a renewal now. Only the dialer can (H-1), and only in version 2, because
    /// version 1 has no goodbye to mark the end of the old link (H-13).
    pub(super) fn may_be_renewed(&self) -> bool {
        can_be_renewed(&self.peer) && !self.renewing && self.is_up()
    }

    /// Returns the link's earliest deadline. The silence timeout still applies to a closing link that has a
    /// successor, because the successor's frames are held until this link ends (C-3).
    pub(super) fn due(&self, settings: &MeshSettings) -> Option<Instant> {
        if let Some(closing) = &self.closing {
            let silent_at = self.silent_at(settings).filter(|_| closing.blocks_successor());
            return Some(silent_at.map_or(closing.until, |silent| silent.min(closing.until)));
        }
        let goodbye = self.peer_goodbye.map(|(_, until)| until);
        [self.ping_at(), self.silent_at(settings), self.retire_at, self.renew_at, self.upgrade_at, goodbye]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether the link can be closed gracefully. Version 1 has no goodbye (H-13). An unauthenticated link is
    /// always closed immediately, so that it cannot delay an authenticated one or use up its capacity (H-12).
    pub(super) fn has_goodbye(&self) -> bool {
        self.peer.version == Version::V2 && self.peer.authentication != Authentication::Disabled
    }

    /// Whether the link is not closing.
    pub(super) fn is_up(&self) -> bool {
        self.closing.is_none()
    }

    pub(super) fn heard(&mut self, now: Instant) {
        self.heard = self.heard.max(now);
    }

    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard)
    }

    /// Returns how long the link is known to have worked. With heartbeats, only the time until the peer was
    /// last heard counts.
    pub(super) fn up_for(&self, settings: &MeshSettings, now: Instant) -> Duration {
        let until = if settings.pings(&self.peer) { self.heard } else { now };
        until.saturating_duration_since(self.since)
    }

    /// Whether this link wins against another authenticated process with the same replica id (C-1). Only
    /// answered pings count. Other traffic, sealed or not, may have been delayed by an attacker since the
    /// peer died.
    pub(super) fn is_alive(&self, settings: &MeshSettings, now: Instant) -> bool {
        let window = settings.alive_window() + self.pings.shortest.min(settings.heartbeat_timeout);
        self.is_up() && settings.pings(&self.peer) && now.saturating_duration_since(self.alive_at) <= window
    }

    /// Returns when the link times out if nothing more is received.
    pub(super) fn silent_at(&self, settings: &MeshSettings) -> Option<Instant> {
        (settings.pings(&self.peer) && self.peer_goodbye.is_none())
            .then(|| self.heard + settings.heartbeat_timeout)
    }

    pub(super) fn ping_at(&self) -> Option<Instant> {
        self.pings.next
    }

    /// Returns whether a ping is due, and if so schedules the next one a full interval from `now`. With
    /// heartbeats off, pings are due only while a frame is arriving (C-2).
    pub(super) fn take_ping(&mut self, settings: &MeshSettings, now: Instant) -> bool {
        let interval = self.ping_interval(settings);
        // Ping slightly early to align the timers of many links, so that they wake shard 0 once instead of
        // once each.
        let soon = now + interval.unwrap_or_default() / 16;
        let due = self.pings.next.is_some_and(|next| next <= soon);
        if due {
            self.pings.next = interval.map(|interval| now + interval);
        }
        due
    }

    /// Returns the time between pings, or `None` if the link is not pinged at present.
    fn ping_interval(&self, settings: &MeshSettings) -> Option<Duration> {
        match self.peer.version {
            Version::V2 if self.peer_goodbye.is_some() => None, // the peer sends nothing after its goodbye
            Version::V2 if settings.pings(&self.peer) => Some(settings.heartbeat_interval),
            Version::V2 if self.arriving => Some(ARRIVING_INTERVAL),
            _ => None,
        }
    }

    /// Records whether a frame is partly received.
    pub(super) fn set_arriving(&mut self, arriving: bool, settings: &MeshSettings, now: Instant) {
        if std::mem::replace(&mut self.arriving, arriving) != arriving {
            self.schedule_ping(settings, now);
        }
    }

    /// Makes the next ping due within one current interval, or cancels it if there is no interval.
    fn schedule_ping(&mut self, settings: &MeshSettings, now: Instant) {
        let latest = self.ping_interval(settings).map(|interval| now + interval);
        self.pings.next = latest.map(|latest| self.pings.next.map_or(latest, |next| next.min(latest)));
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

    /// Marks the link as imported from another process.
    pub(super) fn mark_imported(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        self.imported = true;
        self.renew_soon(settings, now, jitter);
    }

    fn renew_soon(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        let soon = now + settings.stay_up_min() + jitter.within(settings.link_max_age / 10);
        self.renew_at = self.renew_at.map(|at| at.min(soon));
    }

    /// Adapts the ping and renewal timers to settings that have changed from `before`.
    pub(super) fn reconfigure(
        &mut self,
        before: &MeshSettings,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let pinged = std::mem::replace(&mut self.pings.heartbeats, settings.pings(&self.peer));
        if !pinged && self.pings.heartbeats {
            self.heard = now; // heartbeats were off, so earlier silence means nothing
        }
        self.schedule_ping(settings, now);
        let age_max = |settings: &MeshSettings| (settings.link_max_age, settings.stay_up_min());
        if age_max(before) != age_max(settings) && !self.renewing {
            let due = renew_at(&self.peer, settings, self.since, jitter);
            // Spread the renewals of links that are already overdue.
            self.renew_at = due.map(|at| if at > now { at } else { now + jitter.within(RETIRE_SPREAD) });
            if self.imported {
                self.renew_soon(settings, now, jitter);
            }
        }
    }

    /// Extends `retire_at` because another link of the same peer came up. Lanes are renewed a few at a time,
    /// so the remaining lanes get more time while there is progress, up to [`LANES_WAIT_MAX`].
    pub(super) fn extend_retire_deadline(&mut self, settings: &MeshSettings, now: Instant) {
        let grace = match self.peer.side {
            Side::Acceptor => RETIRE_SPREAD,
            Side::Dialer if self.renewing => settings.renew_max(),
            Side::Dialer => return,
        };
        let until = self.retired_since.map(|since| (now + grace).min(since + LANES_WAIT_MAX));
        self.retire_at = self.retire_at.map(|at| until.map_or(at, |until| until.max(at)));
    }

    /// Records the peer's goodbye and keeps the link up for sending until its successor arrives.
    pub(super) fn await_successor(&mut self, reason: GoodbyeReason, settings: &MeshSettings, now: Instant) {
        self.renewing = true;
        // D-13: the dialer must give up before the acceptor does.
        let grace = match self.peer.side {
            Side::Dialer => settings.leave_max() * 3 / 4,
            Side::Acceptor => settings.leave_max(),
        };
        self.peer_goodbye = Some((reason, now + grace));
        (self.retire_at, self.renew_at, self.upgrade_at) = (None, None, None);
        self.pings.next = None;
    }

    pub(super) fn pinged(&mut self, counter: u64, now: Instant) {
        if self.pings.in_flight.len() == PINGS_UNDER_WAY_MAX {
            self.pings.in_flight.pop_front();
        }
        self.pings.in_flight.push_back((counter, now));
    }

    pub(super) fn pong(&mut self, echo: u64, now: Instant) {
        let in_flight = &mut self.pings.in_flight;
        // Ignore an echo that matches no ping in flight.
        let Some(index) = in_flight.iter().position(|&(counter, _)| counter == echo) else { return };
        let (_, sent) = in_flight[index];
        // A pong also settles earlier pings, whose pongs a slow peer may have dropped.
        in_flight.drain(..=index);
        self.heard(now);
        self.alive_at = self.alive_at.max(sent); // C-1: the pong itself may have been delayed
        let last = now.saturating_duration_since(sent);
        let (smoothed, shortest) = match self.pings.round_trip {
            Some(before) => {
                ((before.smoothed.saturating_mul(7).saturating_add(last)) / 8, self.pings.shortest.min(last))
            }
            None => (last, last),
        };
        self.pings.shortest = shortest;
        self.pings.round_trip = Some(RoundTrip { last, smoothed });
    }

    /// Records a process that was refused in favour of this link. It is not reported yet, because this link's
    /// process may have just died.
    ///
    /// A rival whose handshake `began` before this link came up is ignored. It may be the dead predecessor,
    /// whose last handshake frame arrived late.
    pub(super) fn set_rival(&mut self, address: SocketAddr, began: Instant, now: Instant) {
        if began >= self.since {
            self.rival.get_or_insert((address, now));
        }
    }

    /// Returns the rival's address once a pong has confirmed that both processes were alive.
    pub(super) fn take_confirmed_rival(&mut self) -> Option<SocketAddr> {
        let alive_at = self.alive_at;
        self.rival.take_if(|&mut (_, since)| alive_at >= since).map(|(address, _)| address)
    }

    /// Records that a link from `address`, with the same incarnation, replaces this one.
    pub(super) fn set_replacement(&mut self, address: SocketAddr, now: Instant) {
        self.replacement = Some((address, now));
    }

    /// Returns the replacement's address once a pong has shown that this link's process did not open it.
    pub(super) fn take_confirmed_replacement(&mut self) -> Option<SocketAddr> {
        let alive_at = self.alive_at;
        self.replacement.take_if(|&mut (_, since)| alive_at >= since).map(|(address, _)| address)
    }

    pub(super) fn round_trip(&self) -> Option<RoundTrip> {
        self.pings.round_trip
    }
}

/// The longest that a link may spend closing once the settings no longer accept it, even if it still carries
/// traffic.
const RETIRED_CLOSE_MAX: Duration = Duration::from_secs(60);

/// The state of a graceful close (C-3), from this end's goodbye until the link is removed.
pub(super) struct Closing {
    /// When the connection is closed by force.
    pub(super) until: Instant,
    /// The upper bound on `until`, set while the settings no longer accept this link (D-14).
    pub(super) retired_until: Option<Instant>,
    /// The reason in this end's goodbye.
    pub(super) goodbye: GoodbyeReason,
    /// Whether a successor has come up.
    pub(super) has_successor: bool,
    /// The reason that `Down` will carry. `None` once `Down` or `Renewed` has been emitted.
    pub(super) down: Option<DownReason>,
    /// Whether the peer's goodbye has arrived and announced a successor that is not up yet.
    pub(super) peer_finished: bool,
    /// Whether the connection ended while the successor was awaited.
    pub(super) connection_ended: bool,
}

impl Closing {
    /// Whether a successor's frames are held until this link ends.
    pub(super) fn blocks_successor(&self) -> bool {
        self.has_successor && self.down.is_some()
    }

    /// Records whether the settings still accept this link. If they do not, the close is bounded, so that the
    /// holder of a leaked key cannot keep the link open forever.
    pub(super) fn set_retired(&mut self, is_retired: bool, now: Instant) {
        if is_retired {
            self.until = self.until.min(*self.retired_until.get_or_insert(now + RETIRED_CLOSE_MAX));
        } else {
            self.retired_until = None;
        }
    }

    /// Whether all frames are delivered and only the `Renewed` action, which names the successor, is
    /// outstanding.
    pub(super) fn awaits_successor(&self) -> bool {
        self.peer_finished && self.down.is_some()
    }
}
