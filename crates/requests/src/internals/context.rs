//! [`Context`]: the state that all peers of a layer share, and the outputs that they leave for its caller.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use replink_frame::{ClusterId, ReplicaId};
use replink_transport::internals::{Host, HostSettings, LinkQueue};

use super::inbox::Inbox;
use super::item::Kind;
use super::options::Options;
use super::phase::Phase;

/// Identifies something that the application can wait for: a request in either direction, or a turn in a queue.
///
/// Tokens are never reused. Those of one peer increase, and their lowest byte is that peer's ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(NonZeroU64);

impl Token {
    /// Returns the token that becomes ready when a queue of `peer` that refused an item has capacity again.
    pub fn capacity(peer: ReplicaId) -> Self {
        Self::new(0, peer)
    }

    fn new(index: u64, peer: ReplicaId) -> Self {
        Self(NonZeroU64::MIN.saturating_add(index << 8 | 255).saturating_add(peer.0.into()))
    }

    /// Returns the token of the request that has this number on the wire.
    pub(super) fn from_number(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub(crate) fn number(self) -> u64 {
        self.0.get()
    }

    /// Returns the replica at the other end.
    #[inline]
    pub fn peer(self) -> ReplicaId {
        ReplicaId(self.0.get().to_le_bytes()[0])
    }
}

pub(super) struct Context {
    pub(super) host: Box<dyn Host>,
    pub(super) replica: ReplicaId,
    pub(super) cluster: ClusterId,
    pub(super) settings: HostSettings,
    pub(super) options: Options,
    /// The lane of ordered and urgent items.
    pub(super) main_lane: u16,
    pub(super) phase: Phase,
    pub(super) inbox: Inbox,
    /// The tokens whose waiters should try again.
    pub(super) ready: Vec<Token>,
    /// The links that have frames to write.
    pub(super) unwritten: Vec<Arc<dyn LinkQueue>>,
    /// No timer expires before this.
    pub(super) timeout: Option<Instant>,
    /// Whether the phase, the roster or a peer's link has changed since the caller last asked.
    pub(super) has_changed: bool,
    last_token: u64,
    last_session: u64,
}

impl Context {
    pub(super) fn new(host: Box<dyn Host>, options: Options, main_lane: u16, random: u64) -> Self {
        Self {
            replica: host.replica(),
            cluster: host.cluster(),
            settings: host.settings(),
            host,
            options,
            main_lane,
            phase: Phase::Running,
            inbox: Inbox::default(),
            ready: Vec::new(),
            unwritten: Vec::new(),
            timeout: None,
            has_changed: false,
            last_token: 0,
            last_session: random >> 1, // It never wraps around to 0.
        }
    }

    #[inline]
    pub(super) fn token(&mut self, peer: ReplicaId) -> Token {
        self.last_token += 1;
        Token::new(self.last_token, peer)
    }

    /// Returns a nonzero number that no other session of this replica has.
    pub(super) fn session_id(&mut self) -> u64 {
        self.last_session += 1;
        self.last_session
    }

    /// Makes sure that the timers are checked at `deadline` or earlier.
    #[inline]
    pub(super) fn wake_at(&mut self, deadline: Instant) {
        if self.timeout.is_none_or(|timeout| deadline < timeout) {
            self.timeout = Some(deadline);
        }
    }

    /// Returns whether the command policy lets this replica send items of `kind`.
    #[inline]
    pub(super) fn may_send(&self, kind: Kind) -> bool {
        self.host.permits(self.replica, kind.command())
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("replica", &self.replica)
            .field("phase", &self.phase)
            .finish_non_exhaustive()
    }
}
