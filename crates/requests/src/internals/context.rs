//! [`Context`]: what every part of the layer may know about its node, and the outputs that they leave for the
//! shell.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use replink_frame::{ClusterId, ReplicaId};
use replink_transport::internals::{Host, HostSettings, LinkQueue};

use super::base::{Deferred, Options, Pause, Phase, Token, Warning};
use super::recv::Inbox;
use super::wire::Kind;

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Context {
    host: Box<dyn Host>,
    replica: ReplicaId,
    cluster: ClusterId,
    settings: HostSettings,
    settings_version: u64,
    /// Whether the command policy forbids anything. A reload does not change that.
    restricts_commands: bool,
    options: Options,
    main_lane: u16,
    may_use_bulk_lane: bool,
    phase: Phase,
    /// The current pause, or the last one.
    pause: Option<Pause>,
    /// See [`Context::input_time`].
    read_until: Option<Instant>,
    last_token: u64,
    last_session: u64,

    // Outputs.
    inbox: Inbox,
    /// The tokens whose operations should be tried again.
    ready: VecDeque<Token>,
    /// The links that have frames to write.
    unwritten: VecDeque<Arc<dyn LinkQueue>>,
    deferred: Deferred,
    /// No timer expires before this.
    timeout: Option<Instant>,
    /// Whether `timeout` has moved to an earlier time since the last flush. The shell must then set its
    /// timer again.
    has_earlier_timeout: bool,
    /// Whether the phase, the roster or a peer's link has changed since the shell last asked.
    has_changed: bool,
    /// Whether a peer may have confirmed items, or a session has ended, since the shell last asked.
    has_receipts: bool,
}

impl Context {
    pub(crate) fn new(host: Box<dyn Host>, options: Options, main_lane: u16, random: u64) -> Self {
        Self {
            replica: host.replica(),
            cluster: host.cluster(),
            // The version is read first, so that a concurrent reload is not missed.
            settings_version: host.settings_version(),
            settings: host.settings(),
            restricts_commands: host.restricts_commands(),
            host,
            options,
            main_lane,
            may_use_bulk_lane: true,
            phase: Phase::Running,
            pause: None,
            read_until: None,
            last_token: 0,
            last_session: random >> 1, // It never wraps around to 0.
            inbox: Inbox::default(),
            ready: VecDeque::new(),
            unwritten: VecDeque::new(),
            deferred: Deferred::default(),
            timeout: None,
            has_earlier_timeout: false,
            has_changed: false,
            has_receipts: false,
        }
    }

    // The node.

    #[inline]
    pub(crate) fn host(&self) -> &dyn Host {
        &*self.host
    }

    #[inline]
    pub(crate) fn replica(&self) -> ReplicaId {
        self.replica
    }

    #[inline]
    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    #[inline]
    pub(crate) fn settings(&self) -> &HostSettings {
        &self.settings
    }

    #[inline]
    pub(crate) fn has_stale_settings(&self) -> bool {
        self.host.settings_version() != self.settings_version
    }

    /// Adopts the node's latest settings. Returns whether they may have changed.
    #[inline]
    pub(crate) fn refresh_settings(&mut self) -> bool {
        let version = self.host.settings_version();
        if version == self.settings_version {
            return false;
        }
        self.settings_version = version;
        self.settings = self.host.settings();
        true
    }

    #[inline]
    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the default for a peer's main lane, which carries the ordered and urgent items.
    #[inline]
    pub(crate) fn main_lane(&self) -> u16 {
        self.main_lane
    }

    #[inline]
    pub(crate) fn may_use_bulk_lane(&self) -> bool {
        self.may_use_bulk_lane
    }

    pub(crate) fn disable_bulk_lane(&mut self) {
        self.may_use_bulk_lane = false;
    }

    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn set_phase(&mut self, phase: Phase, now: Instant) {
        self.phase = phase;
        self.has_changed = true;
        if let Some(pause) = &mut self.pause {
            pause.stage_began = now;
        }
    }

    /// Returns when the current phase ends even if its work is unfinished.
    #[inline]
    pub(crate) fn phase_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Pausing(stage) => Some(self.pause().deadline(stage)),
            Phase::Draining(deadline) | Phase::Confirming(deadline) => Some(deadline),
            _ => None,
        }
    }

    pub(crate) fn pause(&self) -> &Pause {
        self.pause.as_ref().expect("only a layer that is pausing or paused asks")
    }

    pub(crate) fn set_pause(&mut self, pause: Pause) {
        self.pause = Some(pause);
    }

    /// Returns whether the command policy lets this replica send items of `kind`.
    #[inline]
    pub(crate) fn may_send(&self, kind: Kind) -> bool {
        self.permits(self.replica, kind)
    }

    /// Returns whether the command policy lets `replica` send items of `kind`.
    #[inline]
    pub(crate) fn permits(&self, replica: ReplicaId, kind: Kind) -> bool {
        !self.restricts_commands || self.host.permits(replica, kind.command())
    }

    /// Returns the time up to which the shell has read its sockets. Only a call whose limit ended by then may
    /// time out.
    #[inline]
    pub(crate) fn input_time(&self, now: Instant) -> Instant {
        self.read_until.map_or(now, |read_until| read_until.min(now))
    }

    #[inline]
    pub(crate) fn set_read_until(&mut self, time: Option<Instant>) {
        self.read_until = time;
    }

    // Identifiers.

    #[inline]
    pub(crate) fn new_token(&mut self, peer: ReplicaId) -> Token {
        self.last_token += 1;
        Token::new(self.last_token, peer)
    }

    /// Returns a bound that is above every token so far, and not above any later one.
    pub(crate) fn next_token(&self) -> Token {
        Token::new(self.last_token + 1, ReplicaId(0))
    }

    /// Returns a nonzero number that no other session of this replica has.
    pub(crate) fn new_session_id(&mut self) -> u64 {
        self.last_session += 1;
        self.last_session
    }

    // Producing outputs.

    #[inline]
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    #[inline]
    pub(crate) fn inbox_mut(&mut self) -> &mut Inbox {
        &mut self.inbox
    }

    /// Asks the shell to try the operation of `token` again.
    #[inline]
    pub(crate) fn wake(&mut self, token: Token) {
        self.ready.push_back(token);
    }

    /// Makes sure that the timers are checked at `deadline` or earlier.
    #[inline]
    pub(crate) fn wake_at(&mut self, deadline: Instant) {
        if self.timeout.is_none_or(|timeout| deadline < timeout) {
            self.timeout = Some(deadline);
            self.has_earlier_timeout = true;
        }
    }

    #[inline]
    pub(crate) fn request_write(&mut self, link: Arc<dyn LinkQueue>) {
        self.unwritten.push_back(link);
    }

    /// Lets the shell drop a payload of the application. The layer never does, because the destructor may
    /// call the shell.
    #[inline]
    pub(crate) fn discard(&mut self, payload: Bytes) {
        self.deferred.discard(payload);
    }

    /// Like [`Context::discard`], for a link whose queue may hold such payloads.
    pub(crate) fn discard_link(&mut self, link: Arc<dyn LinkQueue>) {
        self.deferred.discard_link(link);
    }

    /// Lets the shell log a warning.
    pub(crate) fn warn(&mut self, peer: ReplicaId, warning: Warning) {
        self.deferred.warn(self.replica, peer, warning);
    }

    /// Records that the roster or a peer's link has changed.
    pub(crate) fn notify_change(&mut self) {
        self.has_changed = true;
    }

    /// Records that fewer items may be unconfirmed.
    pub(crate) fn notify_receipts(&mut self) {
        self.has_receipts = true;
    }

    // Taking outputs.

    #[inline]
    pub(crate) fn take_receipts(&mut self) -> bool {
        std::mem::take(&mut self.has_receipts)
    }

    #[inline]
    pub(crate) fn has_outputs(&self) -> bool {
        !self.unwritten.is_empty() || !self.ready.is_empty() || self.has_changed || !self.deferred.is_empty()
    }

    #[inline]
    pub(crate) fn timeout(&self) -> Option<Instant> {
        self.timeout
    }

    #[inline]
    pub(crate) fn has_earlier_timeout(&self) -> bool {
        self.has_earlier_timeout
    }

    #[inline]
    pub(crate) fn end_flush(&mut self) {
        self.has_earlier_timeout = false;
    }

    /// Clears the timeout if it has passed, and returns whether it has. The timers that remain must then set
    /// it again.
    #[inline]
    pub(crate) fn take_expired_timeout(&mut self, now: Instant) -> bool {
        self.timeout.take_if(|timeout| *timeout <= now).is_some()
    }

    #[inline]
    pub(crate) fn pop_ready(&mut self) -> Option<Token> {
        self.ready.pop_front()
    }

    #[inline]
    pub(crate) fn pop_unwritten(&mut self) -> Option<Arc<dyn LinkQueue>> {
        self.unwritten.pop_front()
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    #[inline]
    pub(crate) fn take_deferred(&mut self) -> Deferred {
        std::mem::take(&mut self.deferred)
    }

    #[inline]
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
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
