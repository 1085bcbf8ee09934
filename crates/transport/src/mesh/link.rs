//! One established link, as the mesh knows it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_frame::{GoodbyeReason, Version};
use replink_handshake::{Peer, Side};

use super::redial::Jitter;
use super::{
    ARRIVING_INTERVAL, DownReason, LANES_WAIT_MAX, MeshSettings, PINGS_UNDER_WAY_MAX, RETIRE_SPREAD,
};

/// One established link.
pub(super) struct LinkState {
    pub(super) peer: Peer,
    pub(super) address: SocketAddr,
    since: Instant,
    /// Another process had it before, and did not say for how long: it may be as old as it can get.
    pub(super) was_taken_over: bool,
    heard: Instant,
    /// The last time at which the peer was demonstrably there: its handshake, or the taking over of the link
    /// from another process, or when the last ping was sent that it has answered (C-1).
    proved: Instant,
    pings: Pings,
    /// Another process that was turned away for the sake of this one, and when: it is accused once this one has
    /// answered a ping that was sent since.
    rival: Option<(SocketAddr, Instant)>,
    /// Whether a frame has come in part.
    arriving: bool,
    /// When it leaves, because its key is retired; or when another one is to be made in its place, if this end dials.
    pub(super) retire_at: Option<Instant>,
    /// Since when it is to leave.
    pub(super) retired_since: Option<Instant>,
    /// When another one is to be made in its place, because of its age.
    pub(super) renew_at: Option<Instant>,
    /// When another one is to be made in its place, since this end takes part in more than when it was made.
    pub(super) upgrade_at: Option<Instant>,
    /// Whether another one is being made in its place.
    pub(super) renewing: bool,
    /// The peer has said its last, because of its key or since another link is on its way. This end may still send, until
    /// that one has its place, or until then.
    pub(super) last_said: Option<(GoodbyeReason, Instant)>,
    /// Set once it takes its leave. It is no longer up then.
    pub(super) leaving: Option<Leaving>,
}

/// What a link's pings have shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RoundTrip {
    /// The last one.
    pub last: Duration,
    /// The average of all, where each new one counts an eighth.
    pub smoothed: Duration,
}

impl RoundTrip {
    /// What a first ping shows that took `last`.
    pub fn new(last: Duration) -> Self {
        Self { last, smoothed: last }
    }
}

fn can_be_renewed(peer: &Peer) -> bool {
    peer.side == Side::Dialer && peer.version == Version::V2
}

/// When a link that came up at `since` is made anew for its age: somewhat before its time, so that not all are at once.
fn renew_at(peer: &Peer, settings: &MeshSettings, since: Instant, jitter: &mut Jitter) -> Option<Instant> {
    let age = settings.link_max_age;
    let spread = jitter.within(age / 10);
    // No more often than a link that comes and goes is dialed.
    let too_old = (can_be_renewed(peer) && !age.is_zero()).then(|| since + age.max(settings.stay_up_min()));
    too_old.map(|at| at.checked_sub(spread).unwrap_or(at))
}

#[derive(Default)]
struct Pings {
    next: Option<Instant>,
    /// Whether there is one each interval; else it takes a frame that is arriving.
    regular: bool,
    /// Counters of the pings that wait for a pong, ascending, and when they were sent.
    under_way: VecDeque<(u64, Instant)>,
    round_trip: Option<RoundTrip>,
    /// The shortest one. Whoever holds pongs back makes others longer, and never this one.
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
            was_taken_over: false,
            heard: now,
            proved: now,
            pings: Pings { next, regular: settings.pings(&peer), ..Pings::default() },
            rival: None,
            arriving: false,
            retire_at: None,
            retired_since: None,
            renew_at: renew_at(&peer, settings, now, jitter),
            upgrade_at: None,
            renewing: false,
            last_said: None,
            leaving: None,
        }
    }

    /// Whether this end can make another link in its place: the lower id dials (H-1), and version 1 has no goodbye
    /// that says what is the last of a link (H-13).
    pub(super) fn may_be_renewed(&self) -> bool {
        can_be_renewed(&self.peer) && !self.renewing && self.is_up()
    }

    /// When something is due, or the peer has been silent for too long. One that is leaving for another one is waited for no
    /// longer than if it stayed: what comes on that one waits for its end (C-3).
    pub(super) fn due(&self, settings: &MeshSettings) -> Option<Instant> {
        if let Some(leaving) = &self.leaving {
            let silent_at = self.silent_at(settings).filter(|_| leaving.is_awaited());
            return Some(silent_at.map_or(leaving.until, |silent| silent.min(leaving.until)));
        }
        let said = self.last_said.map(|(_, until)| until);
        [self.ping_at(), self.silent_at(settings), self.retire_at, self.renew_at, self.upgrade_at, said]
            .into_iter()
            .flatten()
            .min()
    }

    /// Up: established, and not on its way out.
    pub(super) fn is_up(&self) -> bool {
        self.leaving.is_none()
    }

    pub(super) fn heard(&mut self, now: Instant) {
        self.heard = self.heard.max(now);
    }

    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard)
    }

    /// How long the link has demonstrably been up. One that is silent until it times out never
    /// was.
    pub(super) fn up_for(&self, settings: &MeshSettings, now: Instant) -> Duration {
        let until = if settings.pings(&self.peer) { self.heard } else { now };
        until.saturating_duration_since(self.since)
    }

    /// Whether the link stays against a newcomer that has proved itself (C-1). What was heard does not speak
    /// for it, sealed or not: someone may have held it back since the peer died.
    pub(super) fn is_alive(&self, settings: &MeshSettings, now: Instant) -> bool {
        let window = settings.alive_window() + self.pings.shortest.min(settings.heartbeat_timeout);
        self.is_up() && settings.pings(&self.peer) && now.saturating_duration_since(self.proved) <= window
    }

    /// When the peer will have been silent for too long.
    pub(super) fn silent_at(&self, settings: &MeshSettings) -> Option<Instant> {
        (settings.pings(&self.peer) && self.last_said.is_none())
            .then(|| self.heard + settings.heartbeat_timeout)
    }

    pub(super) fn ping_at(&self) -> Option<Instant> {
        self.pings.next
    }

    /// Whether it is time for a ping; the next one is an interval from now, however late this one
    /// is. Where heartbeats are off it is only while a frame is arriving (C-2).
    pub(super) fn take_ping(&mut self, settings: &MeshSettings, now: Instant) -> bool {
        let interval = self.ping_interval(settings);
        // Those that would come soon go along, from then on: hundreds of links don't wake shard 0 hundreds of times.
        let soon = now + interval.unwrap_or_default() / 16;
        let due = self.pings.next.is_some_and(|next| next <= soon);
        if due {
            self.pings.next = interval.map(|interval| now + interval);
        }
        due
    }

    /// How long from one ping to the next, if there is to be one.
    fn ping_interval(&self, settings: &MeshSettings) -> Option<Duration> {
        match self.peer.version {
            Version::V2 if self.last_said.is_some() => None, // nobody would answer
            Version::V2 if settings.pings(&self.peer) => Some(settings.heartbeat_interval),
            Version::V2 if self.arriving => Some(ARRIVING_INTERVAL),
            _ => None,
        }
    }

    /// Whether a frame has come in part.
    pub(super) fn set_arriving(&mut self, arriving: bool, settings: &MeshSettings, now: Instant) {
        if std::mem::replace(&mut self.arriving, arriving) != arriving {
            self.schedule_ping(settings, now);
        }
    }

    /// No later than in an interval, as it is now.
    fn schedule_ping(&mut self, settings: &MeshSettings, now: Instant) {
        let latest = self.ping_interval(settings).map(|interval| now + interval);
        self.pings.next = latest.map(|latest| self.pings.next.map_or(latest, |next| next.min(latest)));
    }

    /// Whoever may be silent for less time than `before` has the time that he had, or all of the new one from now on: what is
    /// less.
    pub(super) fn keep_patience(&mut self, before: &MeshSettings, settings: &MeshSettings, now: Instant) {
        let timeout = settings.heartbeat_timeout;
        if timeout < before.heartbeat_timeout {
            let silent_at = (self.heard + before.heartbeat_timeout).min(now + timeout);
            self.heard = silent_at.checked_sub(timeout).map_or(self.heard, |heard| heard.max(self.heard));
        }
    }

    /// Another process had it.
    pub(super) fn taken_over(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        self.was_taken_over = true;
        self.count_as_old(settings, now, jitter);
    }

    fn count_as_old(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        let soon = now + settings.stay_up_min() + jitter.within(settings.link_max_age / 10);
        self.renew_at = self.renew_at.map(|at| at.min(soon));
    }

    /// The interval and the greatest age may be others than `before`.
    pub(super) fn retune(
        &mut self,
        before: &MeshSettings,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let pinged = std::mem::replace(&mut self.pings.regular, settings.pings(&self.peer));
        if !pinged && self.pings.regular {
            self.heard = now; // Nobody was asked so far, so nobody had to answer.
        }
        self.schedule_ping(settings, now);
        let age_max = |settings: &MeshSettings| (settings.link_max_age, settings.stay_up_min());
        if age_max(before) != age_max(settings) && !self.renewing {
            let due = renew_at(&self.peer, settings, self.since, jitter);
            // Not all at once, also where all are too old by now.
            self.renew_at = due.map(|at| if at > now { at } else { now + jitter.within(RETIRE_SPREAD) });
            if self.was_taken_over {
                self.count_as_old(settings, now, jitter);
            }
        }
    }

    /// Another link of this peer has come up. Those of many lanes come one after the other, and whose turn has yet to come is
    /// waited for.
    pub(super) fn put_off_retiring(&mut self, settings: &MeshSettings, now: Instant) {
        let patience = match self.peer.side {
            Side::Acceptor => RETIRE_SPREAD,
            Side::Dialer if self.renewing => settings.renew_max(),
            Side::Dialer => return,
        };
        let until = self.retired_since.map(|since| (now + patience).min(since + LANES_WAIT_MAX));
        self.retire_at = self.retire_at.map(|at| until.map_or(at, |until| until.max(at)));
    }

    /// The peer has said its last, and another link is being made.
    pub(super) fn let_be_renewed(&mut self, reason: GoodbyeReason, settings: &MeshSettings, now: Instant) {
        self.renewing = true;
        // D-13: who dials gives up before the other end does.
        let patience = match self.peer.side {
            Side::Dialer => settings.leave_max() * 3 / 4,
            Side::Acceptor => settings.leave_max(),
        };
        self.last_said = Some((reason, now + patience));
        (self.retire_at, self.renew_at, self.upgrade_at) = (None, None, None);
        self.pings.next = None;
    }

    pub(super) fn pinged(&mut self, counter: u64, now: Instant) {
        if self.pings.under_way.len() == PINGS_UNDER_WAY_MAX {
            self.pings.under_way.pop_front();
        }
        self.pings.under_way.push_back((counter, now));
    }

    pub(super) fn pong(&mut self, echo: u64, now: Instant) {
        let under_way = &mut self.pings.under_way;
        // An echo that fits no ping is no answer.
        let Some(index) = under_way.iter().position(|&(counter, _)| counter == echo) else { return };
        let (_, sent) = under_way[index];
        // It also answers for the pings before: their pongs were lost to a slow peer.
        under_way.drain(..=index);
        self.heard(now);
        self.proved = self.proved.max(sent); // C-1: whatever has come since may have been held back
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

    /// Another process was turned away, since this one is alive as far as is known. It may have died just now. So may
    /// the other one, if its handshake `began` before this link was there: its last frame took longer than all of this
    /// link's.
    pub(super) fn set_rival(&mut self, address: SocketAddr, began: Instant, now: Instant) {
        if began >= self.since {
            self.rival.get_or_insert((address, now));
        }
    }

    /// The other process, once there are two without doubt.
    pub(super) fn take_proved_rival(&mut self) -> Option<SocketAddr> {
        let proved = self.proved;
        self.rival.take_if(|&mut (_, since)| proved >= since).map(|(address, _)| address)
    }

    pub(super) fn round_trip(&self) -> Option<RoundTrip> {
        self.pings.round_trip
    }
}

/// How long a link may leave at the most that could not come up any more, whatever still moves on it.
const RETIRED_LEAVE_MAX: Duration = Duration::from_secs(60);

/// A link on its way out (C-3).
pub(super) struct Leaving {
    /// For how long it may take.
    pub(super) until: Instant,
    /// Until when at the most, since there could be no such link any more (D-14).
    pub(super) retired: Option<Instant>,
    /// What we have said.
    pub(super) said: GoodbyeReason,
    /// Whether another one has had its place since.
    pub(super) is_replaced: bool,
    /// What is said of it once nothing more is delivered; `None` when it was.
    pub(super) down: Option<DownReason>,
    /// Whether the peer has said its last as well, and the link that it has made in the place of this one has yet to come.
    pub(super) has_left: bool,
    /// Whether its connection has ended meanwhile.
    pub(super) is_over: bool,
}

impl Leaving {
    /// Whether another link, which has its place, waits for its end.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_replaced && self.down.is_some()
    }

    /// Whether by new settings there could be no such link any more. Whoever has a key that leaked must not go on for ever.
    pub(super) fn set_retired(&mut self, is_retired: bool, now: Instant) {
        if is_retired {
            self.until = self.until.min(*self.retired.get_or_insert(now + RETIRED_LEAVE_MAX));
        } else {
            self.retired = None;
        }
    }

    /// Whether nothing of it is left but to say which link has its place.
    pub(super) fn awaits_next(&self) -> bool {
        self.has_left && self.down.is_some()
    }
}
