//! Decides when a link that is up gets renewed.
//!
//! To *renew* a link is to establish a *replacement*, a new link to the same peer on the same lane, and then
//! to close the old link. Only the dialer can open a link. The acceptor asks for a replacement by closing the
//! link with the goodbye `key_retired` (D-13).
//!
//! Each cause of a renewal has its own [`Timer`]. When one expires, [`Renewal::poll_step`] tells the mesh
//! what to do. The [`State`] records whether a renewal has begun:
//!
//! ```text
//!  new          start, or await_replacement
//! -----> Idle ------------------------------> InProgress
//! ```
//!
//! No transition leads back to `Idle`. The mesh drops the [`Renewal`] when this end closes the link, and the
//! replacement gets one of its own.
//!
//! This file only decides when the first dial starts, and when to give up. If that dial fails, the mesh
//! repeats it like any other, after the delay from `Redial::back_off` in `redial.rs`. IDs such as D-13 name
//! the rules in `docs/internals/protocol.md`.

use std::time::{Duration, Instant};

use replink_frame::{Flags, GoodbyeReason};
use replink_handshake::{Peer, Side};

use super::close::has_goodbye;
use super::limits::LANES_WAIT_MAX;
use super::redial::Jitter;
use super::{MeshSettings, RETIRE_SPREAD};
use crate::proto::live::renewal::is_renewable;

/// How often a link that is too old checks whether the link before it has finished.
const OLDER_LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The renewal state and timers of one link.
pub(super) struct Renewal {
    state: State,
    timers: Timers,
    origin: Origin,
    /// When the link came up in this process.
    up_since: Instant,
    /// When a reload retired the link. It limits how far [`Timer::Retired`] can be extended.
    retired_since: Option<Instant>,
}

/// How far the renewal has progressed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// No renewal has begun.
    Idle,
    /// This end is dialing the replacement, or waits for the one that the peer has announced.
    InProgress,
}

/// How this process got the link.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// It ran the handshake.
    Handshake,
    /// It imported the link from another process in a hand-off. The link's age is unknown.
    Import,
}

/// A cause of a renewal.
#[derive(Clone, Copy)]
enum Timer {
    /// The link has reached `link_max_age`. Only the dialer sets this timer.
    MaxAge,
    /// A new link would be better: this end now offers flags that the link lacks, or the peer's address has
    /// changed. Only the dialer sets this timer.
    Upgrade,
    /// A setting has changed that only a new connection gets, such as the size of the receive buffer.
    Outdated,
    /// The link is *retired*: the settings no longer accept its key, flags or version. This is the only cause
    /// for which the dialer closes the link if no replacement comes up.
    Retired,
}

impl Timer {
    const COUNT: usize = 4;

    /// The timers whose link is still acceptable, and may therefore stay up if the renewal fails.
    const OPTIONAL: [Self; 3] = [Self::MaxAge, Self::Upgrade, Self::Outdated];
}

/// The deadline of each [`Timer`] that is running.
#[derive(Default)]
struct Timers([Option<Instant>; Timer::COUNT]);

impl Timers {
    fn get(&self, timer: Timer) -> Option<Instant> {
        self.0[timer as usize]
    }

    fn set(&mut self, timer: Timer, deadline: Instant) {
        self.0[timer as usize] = Some(deadline);
    }

    fn stop(&mut self, timer: Timer) {
        self.0[timer as usize] = None;
    }

    /// Moves the deadline of a running timer to `deadline`, if that is later.
    fn extend(&mut self, timer: Timer, deadline: Instant) {
        if let Some(current) = self.get(timer) {
            self.set(timer, current.max(deadline));
        }
    }

    /// Moves the deadline of a running timer to `deadline`, if that is earlier.
    fn shorten(&mut self, timer: Timer, deadline: Instant) {
        if let Some(current) = self.get(timer) {
            self.set(timer, current.min(deadline));
        }
    }

    fn is_running(&self, timer: Timer) -> bool {
        self.get(timer).is_some()
    }

    fn is_expired(&self, timer: Timer, now: Instant) -> bool {
        self.get(timer).is_some_and(|deadline| deadline <= now)
    }

    fn earliest(&self) -> Option<Instant> {
        self.0.into_iter().flatten().min()
    }
}

/// What the mesh must do because a timer has expired.
pub(super) enum RenewalStep {
    /// Dial a replacement, unless a renewal is already in progress.
    Dial,
    /// Close the link with `key_retired`. The dialer then opens a new one (D-13).
    Close,
}

impl Renewal {
    pub(super) fn new(peer: &Peer, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) -> Self {
        let mut timers = Timers::default();
        if let Some(deadline) = max_age_deadline(peer, settings, now, jitter) {
            timers.set(Timer::MaxAge, deadline);
        }
        Self { state: State::Idle, timers, origin: Origin::Handshake, up_since: now, retired_since: None }
    }

    pub(super) fn is_imported(&self) -> bool {
        self.origin == Origin::Import
    }

    // The state and its transitions.

    pub(super) fn is_in_progress(&self) -> bool {
        self.state == State::InProgress
    }

    /// Whether this end can start a renewal now.
    pub(super) fn can_start(&self, peer: &Peer) -> bool {
        is_renewable(peer) && self.state == State::Idle
    }

    /// Records that the mesh has scheduled the dial of a replacement.
    pub(super) fn start(&mut self) {
        debug_assert!(self.state == State::Idle, "a link is renewed only once");
        self.state = State::InProgress;
    }

    /// Records that the peer has announced a replacement. The timers stop, because the wait for it has its
    /// own deadline.
    pub(super) fn await_replacement(&mut self) {
        self.state = State::InProgress;
        self.timers = Timers::default();
    }

    // Timers that expire.

    /// Returns the earliest deadline.
    pub(super) fn due(&self) -> Option<Instant> {
        self.timers.earliest()
    }

    /// Puts off a renewal for age, because the link before this one is still closing (D-14). Otherwise a slow
    /// peer would collect links, each with a full queue.
    pub(super) fn handle_older_link(&mut self, now: Instant) {
        if self.timers.is_expired(Timer::MaxAge, now) {
            self.timers.set(Timer::MaxAge, now + OLDER_LINK_CHECK_INTERVAL);
        }
    }

    /// Returns what the mesh must do about the timers that have expired at `now`.
    pub(super) fn poll_step(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
    ) -> Option<RenewalStep> {
        if self.timers.is_expired(Timer::Retired, now) {
            // At the dialer this timer expires twice: first to dial, then to give up on the replacement.
            let step =
                if self.can_start(peer) { self.request_dial(settings, now) } else { RenewalStep::Close };
            return Some(step);
        }
        if peer.side == Side::Acceptor && self.timers.is_expired(Timer::Outdated, now) {
            return self.handle_outdated_at_acceptor();
        }
        if Timer::OPTIONAL.into_iter().any(|timer| self.timers.is_expired(timer, now)) {
            // One replacement resolves all of these causes.
            for timer in Timer::OPTIONAL {
                self.timers.stop(timer);
            }
            return Some(self.request_dial(settings, now));
        }
        None
    }

    /// Returns [`RenewalStep::Dial`]. If the link is retired, the dial gets `renew_max` to succeed before the
    /// link is closed.
    fn request_dial(&mut self, settings: &MeshSettings, now: Instant) -> RenewalStep {
        self.timers.extend(Timer::Retired, now + settings.renew_max());
        RenewalStep::Dial
    }

    /// Handles the expiry of [`Timer::Outdated`] at the acceptor, which cannot dial.
    fn handle_outdated_at_acceptor(&mut self) -> Option<RenewalStep> {
        if let Some(retired_deadline) = self.timers.get(Timer::Retired) {
            // The dialer has until that deadline to renew a retired link without a gap, so do not close it
            // earlier. `Outdated` keeps running, because another reload may stop `Retired`.
            self.timers.set(Timer::Outdated, retired_deadline);
            return None;
        }
        self.timers.stop(Timer::Outdated);
        Some(RenewalStep::Close)
    }

    // Events that set timers. Most add a random delay of up to `RETIRE_SPREAD`, so that the links of a node
    // do not all reconnect at once.

    /// Starts [`Timer::Upgrade`], unless it is running or this end cannot start a renewal.
    pub(super) fn schedule_upgrade(&mut self, peer: &Peer, now: Instant, jitter: &mut Jitter) {
        if self.can_start(peer) && !self.timers.is_running(Timer::Upgrade) {
            self.timers.set(Timer::Upgrade, now + jitter.within(RETIRE_SPREAD));
        }
    }

    /// Starts [`Timer::Outdated`], unless it is running or a renewal is in progress. A link whose version has
    /// no goodbye is left alone, because closing it could lose frames.
    pub(super) fn mark_outdated(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        if !has_goodbye(peer) || self.is_in_progress() || self.timers.is_running(Timer::Outdated) {
            return;
        }
        let earliest = match peer.side {
            Side::Dialer => now,
            Side::Acceptor => {
                // A dialer answers `key_retired` with a renewal only if the link has been up for
                // `stay_up_min`. It reports a younger link as down.
                let old_enough_at = now.max(self.up_since + settings.stay_up_min());
                // The dialer may get the same reload. Let it act first, because its renewal leaves no gap.
                old_enough_at + RETIRE_SPREAD
            }
        };
        self.timers.set(Timer::Outdated, earliest + jitter.within(RETIRE_SPREAD));
    }

    /// Makes [`Timer::Retired`] expire now, for a link that was retired during its handshake.
    pub(super) fn retire(&mut self, now: Instant) {
        self.timers.set(Timer::Retired, now);
    }

    /// Extends [`Timer::Retired`] because another link of the same peer came up.
    ///
    /// A peer's lanes are renewed a few at a time. Each new link therefore gives the remaining lanes more
    /// time, up to [`LANES_WAIT_MAX`] after the reload.
    pub(super) fn extend_retire_deadline(&mut self, peer: &Peer, settings: &MeshSettings, now: Instant) {
        let Some(retired_since) = self.retired_since else { return };
        let Some(grace) = self.grace_period(peer, settings) else { return };
        let latest = retired_since + LANES_WAIT_MAX;
        self.timers.extend(Timer::Retired, latest.min(now + grace));
    }

    /// Returns how long a retired link waits for its replacement, or `None` if this end has yet to dial it.
    fn grace_period(&self, peer: &Peer, settings: &MeshSettings) -> Option<Duration> {
        match peer.side {
            // The dialer may get the same reload, and then dials within this time.
            Side::Acceptor => Some(RETIRE_SPREAD),
            Side::Dialer if self.is_in_progress() => Some(settings.renew_max()),
            Side::Dialer => None,
        }
    }

    /// Records that the link was imported from another process, which may have offered fewer flags.
    pub(super) fn handle_import(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        self.origin = Origin::Import;
        // A link that lacks only ML-KEM stays: during an upgrade, its peer may have none yet.
        if settings.lacks(peer) != Flags::NONE && self.can_start(peer) {
            self.timers.set(Timer::Upgrade, now + jitter.within(RETIRE_SPREAD));
        }
        self.assume_old(settings, now, jitter);
    }

    /// Brings [`Timer::MaxAge`] forward for an imported link, which may already have reached `link_max_age`.
    fn assume_old(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        let soon = now + settings.stay_up_min() + jitter.within(max_age_spread(settings));
        self.timers.shorten(Timer::MaxAge, soon);
    }

    /// Adapts the timers to a reload that has changed the settings from `before` to `settings`.
    pub(super) fn reconfigure(
        &mut self,
        peer: &Peer,
        before: &MeshSettings,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let has_new_max_age =
            before.link_max_age != settings.link_max_age || before.stay_up_min() != settings.stay_up_min();
        if has_new_max_age && !self.is_in_progress() {
            match max_age_deadline(peer, settings, self.up_since, jitter) {
                Some(deadline) if deadline > now => self.timers.set(Timer::MaxAge, deadline),
                // A lower limit can make many links overdue at once.
                Some(_) => self.timers.set(Timer::MaxAge, now + jitter.within(RETIRE_SPREAD)),
                None => self.timers.stop(Timer::MaxAge),
            }
            if self.is_imported() {
                self.assume_old(settings, now, jitter);
            }
        }

        if !settings.could_upgrade(peer) {
            self.timers.stop(Timer::Upgrade);
        } else if settings.offers_more_than(before) {
            self.schedule_upgrade(peer, now, jitter);
        }

        if settings.close_reason(peer) == Some(GoodbyeReason::KEY_RETIRED) {
            self.schedule_retirement(peer, settings, now, jitter);
        } else {
            self.cancel_retirement();
        }
    }

    /// Starts [`Timer::Retired`] unless it is running, so that repeated reloads cannot keep a retired link
    /// up.
    fn schedule_retirement(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        self.retired_since.get_or_insert(now);
        if !self.timers.is_running(Timer::Retired) {
            let grace = self.grace_period(peer, settings).unwrap_or(Duration::ZERO);
            self.timers.set(Timer::Retired, now + grace + jitter.within(RETIRE_SPREAD));
        }
    }

    fn cancel_retirement(&mut self) {
        self.retired_since = None;
        self.timers.stop(Timer::Retired);
    }
}

/// Returns the deadline of [`Timer::MaxAge`] for a link that came up at `up_since`, or `None` if this end
/// does not renew the link for its age.
fn max_age_deadline(
    peer: &Peer,
    settings: &MeshSettings,
    up_since: Instant,
    jitter: &mut Jitter,
) -> Option<Instant> {
    let early_by = jitter.within(max_age_spread(settings));
    if !is_renewable(peer) || settings.link_max_age.is_zero() {
        return None;
    }
    // Renew no more often than a flapping link is redialed.
    let deadline = up_since + settings.link_max_age.max(settings.stay_up_min());
    Some(deadline.checked_sub(early_by).unwrap_or(deadline))
}

/// Returns the period over which renewals for age are spread. Links that came up together would otherwise all
/// be renewed at once.
fn max_age_spread(settings: &MeshSettings) -> Duration {
    settings.link_max_age / 10
}
