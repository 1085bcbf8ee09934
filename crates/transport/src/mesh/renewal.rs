//! The timers that decide when a link that is up gets replaced by a new one.

use std::time::{Duration, Instant};

use replink_frame::{Flags, GoodbyeReason, Version};
use replink_handshake::{Peer, Side};

use super::close::has_goodbye;
use super::redial::Jitter;
use super::{LANES_WAIT_MAX, MeshSettings, RETIRE_SPREAD};

/// The renewal timers of one link, one for each cause.
pub(super) struct Renewal {
    up_since: Instant,
    /// Whether the link was imported from another process. Its true age is then unknown, so it counts as old.
    imported: bool,
    /// When to renew the link because of `link_max_age`.
    too_old_at: Option<Instant>,
    /// When to renew the link because this end now offers more protection, or because the peer's address
    /// changed.
    upgrade_at: Option<Instant>,
    /// When to replace the link because a setting has changed that only a new connection gets.
    outdated_at: Option<Instant>,
    /// When to act on a link whose key or terms are no longer accepted. The dialer renews the link; the
    /// acceptor closes it.
    retire_at: Option<Instant>,
    /// When the link's key or terms stopped being accepted.
    retired_since: Option<Instant>,
    /// Whether a successor is being established.
    in_progress: bool,
}

/// What an expired timer asks for.
pub(super) enum RenewalStep {
    /// Dial a successor.
    Dial,
    /// Close the link with `key_retired`, which makes the dialer open a new one (D-13).
    Retire,
}

/// Whether this end can renew a link with `peer`. Only the dialer can (H-1), and only in version 2, because
/// version 1 has no goodbye to mark the end of the old link (H-13).
fn is_renewable(peer: &Peer) -> bool {
    peer.side == Side::Dialer && peer.version == Version::V2
}

/// Returns when a link that came up at `since` is renewed for its age. Up to a tenth of the age is subtracted
/// at random, so that links do not all renew at once.
fn too_old_at(peer: &Peer, settings: &MeshSettings, since: Instant, jitter: &mut Jitter) -> Option<Instant> {
    let age = settings.link_max_age;
    let spread = jitter.within(age / 10);
    // Renew no more often than a flapping link is redialed.
    let too_old = (is_renewable(peer) && !age.is_zero()).then(|| since + age.max(settings.stay_up_min()));
    too_old.map(|at| at.checked_sub(spread).unwrap_or(at))
}

impl Renewal {
    pub(super) fn new(peer: &Peer, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) -> Self {
        Self {
            up_since: now,
            imported: false,
            too_old_at: too_old_at(peer, settings, now, jitter),
            upgrade_at: None,
            outdated_at: None,
            retire_at: None,
            retired_since: None,
            in_progress: false,
        }
    }

    /// Returns the earliest timer.
    pub(super) fn due(&self) -> Option<Instant> {
        [self.too_old_at, self.upgrade_at, self.outdated_at, self.retire_at].into_iter().flatten().min()
    }

    pub(super) fn is_imported(&self) -> bool {
        self.imported
    }

    pub(super) fn is_in_progress(&self) -> bool {
        self.in_progress
    }

    /// Whether this end can start a renewal now.
    pub(super) fn can_start(&self, peer: &Peer) -> bool {
        is_renewable(peer) && !self.in_progress
    }

    /// Records that the dial of a successor is scheduled.
    pub(super) fn start(&mut self) {
        self.in_progress = true;
    }

    /// Stops the timers, because the peer's goodbye has shown that a successor is on its way.
    pub(super) fn handle_peer_goodbye(&mut self) {
        self.in_progress = true;
        (self.too_old_at, self.upgrade_at, self.outdated_at, self.retire_at) = (None, None, None, None);
    }

    /// Returns the step for an expired timer.
    pub(super) fn poll_step(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
    ) -> Option<RenewalStep> {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.retire_at) {
            if !self.can_start(peer) {
                return Some(RenewalStep::Retire);
            }
        } else if is_due(self.outdated_at) && peer.side == Side::Acceptor {
            // A retired link is closed anyway, and its dialer gets the full time to renew it first.
            self.outdated_at = self.retire_at;
            return self.retire_at.is_none().then_some(RenewalStep::Retire);
        } else if [self.too_old_at, self.upgrade_at, self.outdated_at].into_iter().any(is_due) {
            (self.too_old_at, self.upgrade_at, self.outdated_at) = (None, None, None);
        } else {
            return None;
        }
        // A retired link is closed if the renewal has not succeeded by then.
        self.retire_at = self.retire_at.map(|at| at.max(now + settings.renew_max()));
        Some(RenewalStep::Dial)
    }

    /// Schedules a renewal within [`RETIRE_SPREAD`], if this end can start one and has not scheduled it yet.
    pub(super) fn schedule_upgrade(&mut self, peer: &Peer, now: Instant, jitter: &mut Jitter) {
        if self.can_start(peer) {
            self.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
        }
    }

    /// Schedules the replacement of a link that lacks a new setting, unless one is scheduled or in progress.
    pub(super) fn schedule_replacement(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let earliest = match peer.side {
            Side::Dialer => now,
            // The dialer may get the same reload, and can renew the link without a gap. If asked, it renews
            // only a link that has stayed up, and takes a younger one down.
            Side::Acceptor => now.max(self.up_since + settings.stay_up_min()) + RETIRE_SPREAD,
        };
        if has_goodbye(peer) && !self.in_progress {
            self.outdated_at.get_or_insert_with(|| earliest + jitter.within(RETIRE_SPREAD));
        }
    }

    /// Retires the link without delay.
    pub(super) fn retire(&mut self, now: Instant) {
        self.retire_at = Some(now);
    }

    /// Extends `retire_at` because another link of the same peer came up. Lanes are renewed a few at a time,
    /// so the remaining lanes get more time while there is progress, up to [`LANES_WAIT_MAX`].
    pub(super) fn extend_retire_deadline(&mut self, peer: &Peer, settings: &MeshSettings, now: Instant) {
        let Some(grace) = self.retire_grace(peer, settings) else { return };
        let until = self.retired_since.map(|since| (now + grace).min(since + LANES_WAIT_MAX));
        self.retire_at = self.retire_at.map(|at| until.map_or(at, |until| until.max(at)));
    }

    /// Returns how long a retired link waits for a successor, or `None` if this end has yet to dial one. The
    /// acceptor allows time for the dialer, which may get the same reload, to renew the link first.
    fn retire_grace(&self, peer: &Peer, settings: &MeshSettings) -> Option<Duration> {
        match peer.side {
            Side::Acceptor => Some(RETIRE_SPREAD),
            Side::Dialer => self.in_progress.then(|| settings.renew_max()),
        }
    }

    /// Records that the link was imported from another process, whose settings may have been different.
    pub(super) fn handle_import(
        &mut self,
        peer: &Peer,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        if settings.lacks(peer) != Flags::NONE && self.can_start(peer) {
            self.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        self.imported = true;
        self.assume_old(settings, now, jitter);
    }

    /// Brings the renewal for age forward, for a link whose true age is unknown.
    fn assume_old(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        let soon = now + settings.stay_up_min() + jitter.within(settings.link_max_age / 10);
        self.too_old_at = self.too_old_at.map(|at| at.min(soon));
    }

    /// Adapts the timers to settings that have changed from `before`.
    pub(super) fn reconfigure(
        &mut self,
        peer: &Peer,
        before: &MeshSettings,
        settings: &MeshSettings,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let age_max = |settings: &MeshSettings| (settings.link_max_age, settings.stay_up_min());
        if age_max(before) != age_max(settings) && !self.in_progress {
            let due = too_old_at(peer, settings, self.up_since, jitter);
            // Spread the renewals of links that are already overdue.
            self.too_old_at = due.map(|at| if at > now { at } else { now + jitter.within(RETIRE_SPREAD) });
            if self.imported {
                self.assume_old(settings, now, jitter);
            }
        }
        if settings.lacks(peer) == Flags::NONE {
            self.upgrade_at = None;
        } else if settings.offers_more_than(before) {
            self.schedule_upgrade(peer, now, jitter);
        }
        if settings.close_reason(peer) == Some(GoodbyeReason::KEY_RETIRED) {
            let grace = self.retire_grace(peer, settings).unwrap_or_default();
            // A further reload does not postpone the deadline.
            self.retire_at.get_or_insert_with(|| now + grace + jitter.within(RETIRE_SPREAD));
            self.retired_since.get_or_insert(now);
        } else {
            (self.retire_at, self.retired_since) = (None, None);
        }
    }
}
