//! Dial scheduling: when to dial a peer's lane again, and how long to back off after a failure.

use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_handshake::{DialError, PeerReject};

use super::{LinkId, MeshSettings, RETRY_AFTER_MAX};
use crate::proto::backoff::Backoff;
use crate::proto::exchange::is_proved_by;

/// The dial schedule of one peer and lane.
pub(super) struct Redial {
    backoff: Backoff,
    phase: Phase,
    /// Whether a wait has been cut short since a link last stayed up.
    expedited: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Backing off until `due`. A `slow` wait follows a verified refusal and cannot be expedited.
    Waiting {
        due: Instant,
        slow: bool,
    },
    /// The caller is connecting or running the handshake.
    Dialing {
        since: Instant,
    },
    Up(LinkId),
}

impl Redial {
    /// Creates a schedule that is due immediately.
    pub(super) fn new(settings: &MeshSettings, now: Instant) -> Self {
        Self {
            backoff: Backoff::new(settings.reconnect_min, settings.reconnect_max),
            phase: Phase::Waiting { due: now, slow: false },
            expedited: false,
        }
    }

    /// Applies new settings. They may have fixed whatever prevented the link, so any wait, slow or not, now
    /// ends within `reconnect_min`.
    pub(super) fn reconfigure(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        self.backoff.set_range(settings.reconnect_min, settings.reconnect_max);
        if let Phase::Waiting { due, .. } = &mut self.phase {
            *due = (*due).min(now + jitter.within(settings.reconnect_min));
        }
    }

    /// Returns when the current wait ends.
    pub(super) fn due(&self) -> Option<Instant> {
        match self.phase {
            Phase::Waiting { due, .. } => Some(due),
            Phase::Dialing { .. } | Phase::Up(_) => None,
        }
    }

    pub(super) fn is_dialing(&self) -> bool {
        self.dialing_since().is_some()
    }

    /// Returns when the dial in flight started.
    pub(super) fn dialing_since(&self) -> Option<Instant> {
        match self.phase {
            Phase::Dialing { since } => Some(since),
            Phase::Waiting { .. } | Phase::Up(_) => None,
        }
    }

    pub(super) fn dial(&mut self, now: Instant) {
        self.phase = Phase::Dialing { since: now };
    }

    pub(super) fn up(&mut self, link: LinkId) {
        self.phase = Phase::Up(link);
    }

    /// Returns the link that makes dialing unnecessary.
    pub(super) fn link(&self) -> Option<LinkId> {
        match self.phase {
            Phase::Up(link) => Some(link),
            Phase::Waiting { .. } | Phase::Dialing { .. } => None,
        }
    }

    pub(super) fn is_up(&self, link: LinkId) -> bool {
        self.link() == Some(link)
    }

    /// Schedules an immediate dial of a replacement. Returns false, and does nothing, if no link is up.
    pub(super) fn renew(&mut self, now: Instant) -> bool {
        let up = matches!(self.phase, Phase::Up(_));
        if up {
            self.phase = Phase::Waiting { due: now, slow: false };
        }
        up
    }

    /// Forgets earlier failures, after a link has stayed up.
    pub(super) fn reset_backoff(&mut self) {
        self.backoff.reset();
        self.expedited = false;
    }

    /// Starts the normal wait: exponential backoff with full jitter.
    pub(super) fn back_off(&mut self, now: Instant, jitter: &mut Jitter) {
        let wait = self.backoff.next_wait(jitter.draw());
        self.phase = Phase::Waiting { due: now + wait, slow: false };
    }

    /// Starts the wait after a verified refusal: `reconnect_max`, or the peer's `retry_after` if that is
    /// longer, up to [`RETRY_AFTER_MAX`]. A little jitter separates dialers that were refused together.
    pub(super) fn slow_down(
        &mut self,
        settings: &MeshSettings,
        retry_after: Duration,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let wait = settings.reconnect_max.max(retry_after.min(RETRY_AFTER_MAX));
        let wait = wait + jitter.within(settings.reconnect_min);
        self.phase = Phase::Waiting { due: now + wait, slow: true };
    }

    /// Ends a normal wait now. This works only once until a link stays up; otherwise an attacker could
    /// trigger dials at any rate.
    pub(super) fn expedite(&mut self, now: Instant) {
        if !self.expedited && matches!(self.phase, Phase::Waiting { slow: false, .. }) {
            self.expedited = true;
            self.phase = Phase::Waiting { due: now, slow: false };
        }
    }
}

/// A refusal that cannot have been forged: the peer authenticated it, or this end made it.
#[derive(Clone, Copy)]
pub(super) struct VerifiedRefusal {
    /// The wait that the peer requested, or zero.
    pub(super) retry_after: Duration,
}

impl VerifiedRefusal {
    /// Classifies a failed handshake with `dialed`. Returns `None` if an on-path attacker could have caused
    /// the error.
    pub(super) fn from_dial_error(dialed: ReplicaId, error: &DialError) -> Option<Self> {
        match error {
            DialError::Rejected(reject) => Self::from_reject(dialed, *reject),
            // Detected locally, before anything was sent.
            DialError::Direction { .. } | DialError::NoSuchKey { .. } | DialError::NotInVersion1 => {
                Some(Self { retry_after: Duration::ZERO })
            }
            // The acceptor only needs a moment to read the last Finish.
            DialError::UnconfirmedLink => None,
            // Detected after the challenge's MAC was verified (D-10).
            _ if error.is_proved() => Some(Self { retry_after: Duration::ZERO }),
            _ => None,
        }
    }

    /// Classifies a reject (H-7). Any holder of the cluster key can authenticate one, so the sender is
    /// checked too.
    pub(super) fn from_reject(dialed: ReplicaId, reject: PeerReject) -> Option<Self> {
        is_proved_by(reject, dialed)
            .then(|| Self { retry_after: Duration::from_millis(reject.retry_after_ms.into()) })
    }
}

/// Expands the caller's one random number into a sequence (splitmix64), starting with that number. Not
/// suitable for secrets.
pub(crate) struct Jitter(u64);

impl Jitter {
    pub(crate) fn new(random: u64) -> Self {
        Self(random)
    }

    pub(crate) fn draw(&mut self) -> u64 {
        let drawn = self.0;
        let mut mixed = drawn.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = mixed ^ (mixed >> 31);
        drawn
    }

    /// Returns a uniformly distributed duration below `span`.
    pub(super) fn within(&mut self, span: Duration) -> Duration {
        crate::proto::backoff::fraction(span, self.draw())
    }
}
