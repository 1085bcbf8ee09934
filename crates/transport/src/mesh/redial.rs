//! One link that is to be dialed: when, and after which wait.

use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_handshake::{DialError, PeerReject};

use super::{LinkId, MeshSettings, RETRY_AFTER_MAX};
use crate::Backoff;
use crate::exchange::is_proved_by;

/// The dialer's side of one peer and lane.
pub(super) struct Slot {
    backoff: Backoff,
    phase: Phase,
    /// Whether a wait has been cut short since a link last stayed up.
    hurried: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Until `due`. A `slow` wait is not cut short.
    Waiting {
        due: Instant,
        slow: bool,
    },
    /// The driver is at it.
    Dialing {
        since: Instant,
    },
    Up(LinkId),
}

impl Slot {
    /// To be dialed at once.
    pub(super) fn new(settings: &MeshSettings, now: Instant) -> Self {
        Self {
            backoff: Backoff::new(settings.reconnect_min, settings.reconnect_max),
            phase: Phase::Waiting { due: now, slow: false },
            hurried: false,
        }
    }

    /// There are new settings. What kept the link from coming about may be mended by them: no wait is longer than the
    /// shortest now, slow ones included.
    pub(super) fn retune(&mut self, settings: &MeshSettings, now: Instant, jitter: &mut Jitter) {
        self.backoff.set_range(settings.reconnect_min, settings.reconnect_max);
        if let Phase::Waiting { due, .. } = &mut self.phase {
            *due = (*due).min(now + jitter.within(settings.reconnect_min));
        }
    }

    /// When the wait is over.
    pub(super) fn due(&self) -> Option<Instant> {
        match self.phase {
            Phase::Waiting { due, .. } => Some(due),
            Phase::Dialing { .. } | Phase::Up(_) => None,
        }
    }

    pub(super) fn is_dialing(&self) -> bool {
        self.dialing_since().is_some()
    }

    /// Since when the driver has been at it, if it is.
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

    pub(super) fn is_up(&self, link: LinkId) -> bool {
        matches!(self.phase, Phase::Up(current) if current == link)
    }

    /// Has a link made beside the one that is up, to take its place. Whether one is up.
    pub(super) fn renew(&mut self, now: Instant) -> bool {
        let up = matches!(self.phase, Phase::Up(_));
        if up {
            self.phase = Phase::Waiting { due: now, slow: false };
        }
        up
    }

    /// A link stayed up: what was before does not count any more.
    pub(super) fn stayed_up(&mut self) {
        self.backoff.reset();
        self.hurried = false;
    }

    /// The usual wait: exponential, with full jitter.
    pub(super) fn back_off(&mut self, now: Instant, jitter: &mut Jitter) {
        let wait = self.backoff.next_wait(jitter.draw());
        self.phase = Phase::Waiting { due: now + wait, slow: false };
    }

    /// The wait after an authenticated reject: `reconnect_max`, or what the peer asks for if that
    /// is longer, up to [`RETRY_AFTER_MAX`]. A little jitter keeps those apart that were turned
    /// away together.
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

    /// Cuts the wait short, once until a link stays up; else it would be a way to make us dial as
    /// often as someone likes.
    pub(super) fn hurry(&mut self, now: Instant) {
        if !self.hurried && matches!(self.phase, Phase::Waiting { slow: false, .. }) {
            self.hurried = true;
            self.phase = Phase::Waiting { due: now, slow: false };
        }
    }
}

/// A refusal that is no forgery: the peer's, or this end's own.
#[derive(Clone, Copy)]
pub(super) struct ProvedRefusal {
    /// How long the peer wants to be left alone; zero where it does not say.
    pub(super) retry_after: Duration,
}

impl ProvedRefusal {
    /// What `error` proves about the replica that was dialed; `None` for a hint, which anyone on
    /// the path could have caused.
    pub(super) fn in_dial(dialed: ReplicaId, error: &DialError) -> Option<Self> {
        match error {
            DialError::Rejected(reject) => Self::in_reject(dialed, *reject),
            // Found before anything was sent.
            DialError::Direction { .. } | DialError::NoSuchKey { .. } | DialError::NotInVersion1 => {
                Some(Self { retry_after: Duration::ZERO })
            }
            // Found behind the challenge's MAC (D-10).
            _ if error.is_proved() => Some(Self { retry_after: Duration::ZERO }),
            _ => None,
        }
    }

    /// H-7. Whoever holds the cluster's key can prove a reject.
    pub(super) fn in_reject(dialed: ReplicaId, reject: PeerReject) -> Option<Self> {
        is_proved_by(reject, dialed)
            .then(|| Self { retry_after: Duration::from_millis(reject.retry_after_ms.into()) })
    }
}

/// The driver's number first, then ones that are mixed from it (splitmix64). For spreading waits,
/// not for secrets.
pub(super) struct Jitter(u64);

impl Jitter {
    pub(super) fn new(random: u64) -> Self {
        Self(random)
    }

    pub(super) fn draw(&mut self) -> u64 {
        let drawn = self.0;
        let mut mixed = drawn.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = mixed ^ (mixed >> 31);
        drawn
    }

    /// Less than `span`, each as likely.
    pub(super) fn within(&mut self, span: Duration) -> Duration {
        crate::backoff::fraction(span, self.draw())
    }
}
