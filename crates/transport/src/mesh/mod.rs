//! Link management for one replica: which peers to dial and when, which of two links to keep, and when a link
//! is dead.
//!
//! A [`Mesh`] does no I/O. The driver reports each event with the current time and, where a wait may follow,
//! a random number. It carries out the actions from [`Mesh::next_action`] in order, and calls
//! [`Mesh::handle_timeout`] when [`Mesh::next_timeout`] is reached. The driver's loop is:
//!
//! 1. report all events, including received bytes;
//! 2. call [`Mesh::handle_timeout`];
//! 3. carry out every [`Action`];
//! 4. wait for I/O, at most until [`Mesh::next_timeout`].
//!
//! In this order, a driver that was paused never mistakes unread data for silence.
//!
//! Each `random` argument is a uniformly distributed `u64`. It adds jitter to waits and need not be secret.
//!
//! # Life of a link
//!
//! ```text
//! established ──> up ──────────> closing ──────────> removed
//!                  │   Goodbye            closed, or      ^
//!                  │                      Close           │
//!                  └──────────────────────────────────────┘
//!                        closed, Close or HandOver
//! ```
//!
//! Every link gets one [`Action::Up`], and one [`Action::Down`] or [`Action::Renewed`] before it is removed.
//! A *closing* link ("leaving" in the protocol) sends nothing new but may still deliver frames. Its lane is
//! free for a *successor*, a newer link of the same peer and lane. To *renew* a link is to establish its
//! successor first and close the old link afterwards, so that no frame is lost.
//!
//! A report about an unknown link is ignored, because the driver may have queued it before it saw the action
//! that removed the link.

mod action;
mod down;
mod link;
mod redial;
mod settings;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_frame::{Command, Flags, GoodbyeReason, KeyId, ReplicaId, Status, Version};
use replink_handshake::{Authentication, DialError, Peer, Side};

pub use action::{Action, LinkId, MeshWarning, Verdict};
#[cfg(feature = "blocking")]
pub(crate) use down::owed_for;
pub use down::{DownReason, Loss};
pub use link::RoundTrip;
pub use settings::{ALIVE_INTERVALS, CommandPolicy, MeshSettings, Role};
pub(crate) use warnings::Warned;

use link::{Closing, LinkState};
use redial::{Jitter, Redial, VerifiedRefusal};
use warnings::{CloneDetector, LaneMonitor};

/// The number of closing links per peer and lane at which further links are refused.
const CLOSING_LINKS_MAX: usize = 8;

/// The longest wait that a peer can request with `retry_after_ms`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The time limit of a graceful close ([C-3](crate::protocol#c-3)) when `heartbeat_timeout` is zero.
pub const LEAVE_MAX: Duration = Duration::from_secs(5);

/// The period over which links with a retired key are renewed, so that they do not all reconnect at once.
pub const RETIRE_SPREAD: Duration = Duration::from_secs(2);

/// The longest wait for all lanes of a peer, as long as they keep coming up one after another.
const LANES_WAIT_MAX: Duration = Duration::from_secs(60);

/// The `retry_after_ms` sent to a peer that connects during shutdown.
pub const DRAINING_RETRY_MS: u32 = 1000;

/// The ping interval while a frame is arriving and heartbeats are off ([C-2](crate::protocol#c-2)). The
/// peer's own pings are queued behind that frame, so it needs these to know that this end is alive.
pub const ARRIVING_INTERVAL: Duration = Duration::from_secs(1);

/// The lane that probes dial. No replica uses it, so a probe under a running replica's id does not replace
/// that replica's link. Version 1 has no lanes.
pub const PROBE_LANE: u16 = u16::MAX;

/// The interval at which a warning about a persistent condition is repeated for the same peer.
pub const WARN_AGAIN: Duration = Duration::from_secs(60);

/// The number of unanswered pings remembered per link. Older ones are forgotten.
pub const PINGS_UNDER_WAY_MAX: usize = 16;

/// The former name of [`MeshWarning`].
#[deprecated(note = "renamed to `MeshWarning`")]
pub type Warning = MeshWarning;

/// The state of all links of one replica. The [module documentation](self) describes how to drive it.
///
/// ```
/// use std::time::Instant;
///
/// use replink_transport::frame::ReplicaId;
/// use replink_transport::mesh::{Action, Mesh, MeshSettings, Role};
///
/// let members = (0..3).map(|id| (ReplicaId(id), Role::default())).collect();
/// let now = Instant::now();
/// let mut mesh = Mesh::new(ReplicaId(1), MeshSettings::new(members, None), now);
/// mesh.handle_timeout(now, 0);
/// // Replica 1 dials 2, and is dialed by 0 (H-1).
/// assert_eq!(mesh.next_action(), Some(Action::Dial { peer: ReplicaId(2), lane: 0 }));
/// assert_eq!(mesh.next_action(), None);
/// // The dial fails, and is retried after a backoff.
/// mesh.dial_failed(ReplicaId(2), 0, None, now, u64::MAX / 2); // the last argument is a random number
/// assert!(mesh.next_timeout().is_some_and(|next| next > now));
/// ```
pub struct Mesh {
    local: ReplicaId,
    settings: MeshSettings,
    /// The dial schedule of each peer and lane that this replica dials (H-1).
    redials: BTreeMap<(ReplicaId, u16), Redial>,
    links: BTreeMap<LinkId, LinkState>,
    /// The missing protection that has already been reported for each peer.
    weaker: BTreeMap<ReplicaId, Flags>,
    clones: CloneDetector,
    lanes: LaneMonitor,
    /// Rate limit for warnings, keyed by kind, peer and denied command.
    warned: Warned<(&'static str, ReplicaId, Option<u8>)>,
    actions: VecDeque<Action>,
    stopping: bool,
    /// When a reload last enabled additional protection flags.
    offers_more_since: Option<Instant>,
}

impl Mesh {
    /// Creates the mesh of replica `local`, with no links. All dials are due immediately.
    pub fn new(local: ReplicaId, settings: MeshSettings, now: Instant) -> Self {
        let mut mesh = Self {
            local,
            settings,
            redials: BTreeMap::new(),
            links: BTreeMap::new(),
            weaker: BTreeMap::new(),
            clones: CloneDetector::default(),
            lanes: LaneMonitor::default(),
            warned: Warned::default(),
            actions: VecDeque::new(),
            stopping: false,
            offers_more_since: None,
        };
        mesh.add_redials(now);
        mesh.update_all_lane_counts(now);
        mesh
    }

    /// Returns the next action. One report queues at most a few actions per link; the driver must take all of
    /// them before it waits.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns when to call [`Self::handle_timeout`], which may be in the past, or `None` if no timer is
    /// running.
    pub fn next_timeout(&self) -> Option<Instant> {
        let at_limit = self.peers_at_dial_limit();
        let dials = self.redials.iter().filter(|((peer, _), _)| !at_limit.contains_key(peer));
        let dials = dials.filter_map(|(_, redial)| redial.due());
        let links = self.links.values().filter_map(|link| link.due(&self.settings));
        dials.chain(links).chain(self.lanes.due()).min()
    }

    /// Handles all timers that have expired. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let links: Vec<LinkId> = self.links.keys().copied().collect();
        for link in links {
            self.handle_link_timeout(link, now, &mut jitter);
        }
        for (peer, up) in self.lanes.take_due(now) {
            let lanes = self.settings.lanes;
            self.actions.push_back(Action::Warn(match up {
                0 => MeshWarning::Absent { peer },
                _ => MeshWarning::LanesMissing { peer, up, lanes },
            }));
        }
        let mut dials_in_flight = self.dials_in_flight();
        for (&(peer, lane), redial) in &mut self.redials {
            let in_flight = dials_in_flight.entry(peer).or_default();
            if redial.due().is_some_and(|due| due <= now) && *in_flight < self.settings.dials_at_once {
                *in_flight += 1;
                redial.dial(now);
                self.actions.push_back(Action::Dial { peer, lane });
            }
        }
        self.check_invariants();
    }

    /// Counts the dials in flight to each peer.
    fn dials_in_flight(&self) -> BTreeMap<ReplicaId, usize> {
        let mut dials_in_flight = BTreeMap::new();
        for (&(peer, _), _) in self.redials.iter().filter(|(_, redial)| redial.is_dialing()) {
            *dials_in_flight.entry(peer).or_default() += 1;
        }
        dials_in_flight
    }

    /// Returns the peers that have reached `dials_at_once`.
    fn peers_at_dial_limit(&self) -> BTreeMap<ReplicaId, usize> {
        let mut dials_in_flight = self.dials_in_flight();
        dials_in_flight.retain(|_, in_flight| *in_flight >= self.settings.dials_at_once);
        dials_in_flight
    }

    /// Returns the current settings.
    pub fn settings(&self) -> &MeshSettings {
        &self.settings
    }

    /// Returns the link that is up to `peer` on `lane`.
    pub fn link(&self, peer: ReplicaId, lane: u16) -> Option<LinkId> {
        let mut up = self.up_links();
        up.find(|(_, link)| link.peer.replica == peer && link.peer.lane == lane).map(|(id, _)| id)
    }

    /// Returns whether `link` is closing gracefully ([C-3](crate::protocol#c-3)).
    pub fn is_leaving(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|link| !link.is_up())
    }

    /// Iterates over the links that are up, with their peers.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, &Peer)> {
        self.up_links().map(|(id, link)| (id, &link.peer))
    }

    /// Returns the round-trip times of `link`, once a ping has been answered.
    pub fn round_trip(&self, link: LinkId) -> Option<RoundTrip> {
        self.links.get(&link)?.round_trip()
    }

    /// Counts the links that are up and were authenticated with `key`. At zero the key is unused.
    pub fn key_in_use(&self, key: KeyId) -> usize {
        self.up_links()
            .filter(|(_, link)| link.peer.authentication == Authentication::PreSharedKey(key))
            .count()
    }

    /// Returns whether `link` is up and its peer's role permits `command`.
    #[deprecated(note = "use `MeshSettings::permits`")]
    pub fn may_send(&self, link: LinkId, command: Command) -> bool {
        let link = self.links.get(&link).filter(|link| link.is_up());
        link.is_some_and(|link| self.settings.permits(link.peer.replica, command))
    }

    /// Returns whether this replica's role permits `command`.
    #[deprecated(note = "use `MeshSettings::permits`")]
    pub fn we_may_send(&self, command: Command) -> bool {
        let role = self.settings.members.get(&self.local).copied().unwrap_or_default();
        self.settings.commands.permits(role, command)
    }

    /// Returns whether the mesh has been shut down and its last link is gone.
    pub fn is_finished(&self) -> bool {
        self.stopping && self.links.is_empty()
    }

    /// Decides whether to admit a peer that has completed the handshake ([D-11](crate::protocol#d-11)). Call
    /// it between `Verified` and `admit`, and call [`Mesh::established`] directly afterwards. `began` is when
    /// the handshake started.
    ///
    /// Each peer and lane has at most one link up, and the newest wins, because a peer that reconnects has
    /// lost its old link. There are two exceptions:
    ///
    /// **Another process with the same replica id**, recognised by its incarnation, is refused while the
    /// first process is provably alive ([C-1](crate::protocol#c-1)). That means that, on any lane, it
    /// answered a ping sent within the last [`MeshSettings::alive_window`] plus one round trip, or its link
    /// was established or imported within that time. Other traffic does not count, because an attacker may
    /// have delayed it. With heartbeats off, the newcomer always wins. It also wins in version 1 and without
    /// authentication, where there is no incarnation.
    ///
    /// **An unauthenticated peer** is refused while that replica has an authenticated link, even one that is
    /// closing ([H-12](crate::protocol#h-12)). It therefore never replaces or succeeds such a link.
    pub fn judge(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> Verdict {
        let refuse = |status| Verdict::Refuse { status, retry_after_ms: 0 };
        if self.stopping {
            return Verdict::Refuse { status: Status::DRAINING, retry_after_ms: DRAINING_RETRY_MS };
        }
        // A reload may have happened during the handshake.
        if !self.settings.members.contains_key(&peer.replica) {
            return refuse(Status::NOT_ALLOWED); // H-1
        }
        let probes = peer.version == Version::V2 && peer.lane == PROBE_LANE;
        if peer.lane >= self.settings.lanes && !probes {
            return refuse(Status::POLICY_MISMATCH);
        }
        if !self.settings.accepts_key(peer) {
            return refuse(Status::UNKNOWN_KEY); // K-2
        }
        if probes {
            return Verdict::Probe;
        }
        if self.is_outranked(peer) || self.has_live_rival(peer, address, began, now) {
            return refuse(Status::DUPLICATE_REPLICA);
        }
        // Each closing link holds a descriptor and a send queue. Without a limit, a peer that keeps
        // reconnecting and never answers a goodbye could exhaust both.
        let lane_key = (peer.replica, peer.lane);
        let closing = self
            .links
            .values()
            .filter(|link| !link.is_up() && (link.peer.replica, link.peer.lane) == lane_key);
        if closing.count() >= CLOSING_LINKS_MAX {
            return Verdict::Refuse { status: Status::BUSY, retry_after_ms: DRAINING_RETRY_MS };
        }
        match self.superseded_by(peer).first() {
            Some(&old) => Verdict::Supersede { old },
            None => Verdict::Admit,
        }
    }

    /// Returns whether `peer` is unauthenticated while its replica has an authenticated link (H-12).
    ///
    /// Closing links count too. A new link on their lane would become their successor, and the embedder would
    /// send it the replies to their requests.
    fn is_outranked(&self, peer: &Peer) -> bool {
        is_unauthenticated(peer) && self.links.values().any(|link| is_authenticated_link_of(link, peer))
    }

    /// Returns whether another process of the same replica has a link and is provably alive (C-1).
    ///
    /// If so, that link is pinged again. The duplicate is reported only after the pong,
    /// because a process that has just been killed may have answered the previous ping.
    fn has_live_rival(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> bool {
        let is_rival = |link: &LinkState| is_other_process(link, peer) && link.is_alive(&self.settings, now);
        let Some(kept) = self.up_links().find(|(_, link)| is_rival(link)).map(|(id, _)| id) else {
            return false;
        };
        if let Some(link) = self.links.get_mut(&kept) {
            link.set_rival(address, began, now);
            self.actions.push_back(Action::Ping { link: kept });
        }
        true
    }

    /// Returns the up links that a new link of `peer` replaces: the one on its lane, those of another process
    /// with the same id and, if `peer` is authenticated, any unauthenticated one (H-12).
    fn superseded_by(&self, peer: &Peer) -> Vec<LinkId> {
        let is_replaced = |link: &LinkState| {
            let same_replica = link.peer.replica == peer.replica;
            let outranked = is_unauthenticated(&link.peer) && !is_unauthenticated(peer);
            (same_replica && (link.peer.lane == peer.lane || outranked)) || is_other_process(link, peer)
        };
        self.up_links().filter(|(_, link)| is_replaced(link)).map(|(id, _)| id).collect()
    }

    /// Reports that an [`Action::Dial`] produced no link. `error` is the handshake error, if the attempt got
    /// that far.
    ///
    /// An authenticated refusal delays the next attempt by at least `reconnect_max`. Any other failure could
    /// be forged and gets the normal backoff. The mesh never stops retrying.
    pub fn dial_failed(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        error: Option<&DialError>,
        now: Instant,
        random: u64,
    ) {
        let mut jitter = Jitter::new(random);
        // A reload or a shutdown may have removed the lane while the dial was in flight.
        let Some(redial) = self.redials.get_mut(&(peer, lane)).filter(|redial| redial.is_dialing()) else {
            return;
        };
        redial.back_off(now, &mut jitter);
        if let Some(refusal) = error.and_then(|error| VerifiedRefusal::from_dial_error(peer, error)) {
            self.delay_redial(peer, lane, refusal, now, &mut jitter);
        }
    }

    /// Reports a completed handshake: either a dialed link, or an accepted one that [`Mesh::judge`] has just
    /// admitted, with no other report in between. `link` must be a new id.
    ///
    /// Emits [`Action::Up`] and closes the links that the new one replaces. Links of another process go down
    /// before the `Up`; links that are being renewed are closed after it. Frames of a closing link on the
    /// same peer and lane must be delivered before those of the new link ([C-3](crate::protocol#c-3)).
    ///
    /// The new link is closed instead if a reload or a shutdown has ruled it out, if it was dialed and
    /// reached a different process than the one that is provably alive on the other lanes, or if it is
    /// unauthenticated and its replica has an authenticated link ([H-12](crate::protocol#h-12)).
    pub fn established(&mut self, link: LinkId, peer: &Peer, address: SocketAddr, now: Instant, random: u64) {
        debug_assert!(!self.links.contains_key(&link), "{link} was already established");
        let mut jitter = Jitter::new(random);
        let (replica, lane) = (peer.replica, peer.lane);
        let began = self.redials.get(&(replica, lane)).and_then(Redial::dialing_since).unwrap_or(now);
        // `judge` has checked accepted links, but not dialed or imported ones.
        let has_rival = peer.side == Side::Dialer && self.has_live_rival(peer, address, began, now);
        if has_rival || self.is_outranked(peer) {
            self.actions.push_back(Action::Close { link });
            if let Some(redial) = self.redials.get_mut(&(replica, lane)).filter(|redial| redial.is_dialing())
            {
                redial.back_off(now, &mut jitter);
                // An attacker can cause a dial without a key, which must not delay the next dial with one.
                if has_rival {
                    redial.slow_down(&self.settings, Duration::ZERO, now, &mut jitter);
                }
            }
            return;
        }
        // Do not drain the links of a dead process: the new link's frames would be held behind them.
        let others = self.links.iter().filter(|(_, link)| is_other_process(link, peer));
        for old in others.map(|(&id, _)| id).collect::<Vec<_>>() {
            let down = DownReason::Superseded;
            self.begin_close(old, GoodbyeReason::SUPERSEDED, Some(down), now, &mut jitter);
            self.emit_down(old, down, now, &mut jitter); // for a link that was already closing
        }
        let has_goodbye = |id: &LinkId| self.links.get(id).is_some_and(LinkState::has_goodbye);
        let (superseded, ended): (Vec<_>, Vec<_>) =
            self.superseded_by(peer).into_iter().partition(has_goodbye);
        for old in ended {
            self.watch_for_clones(old, peer, address, now);
            self.close_gracefully(old, GoodbyeReason::SUPERSEDED, now, &mut jitter); // H-13: closes immediately
        }
        let reason =
            if self.stopping { Some(GoodbyeReason::SHUTDOWN) } else { self.settings.close_reason(peer) };
        self.links.insert(link, LinkState::new(*peer, address, &self.settings, now, &mut jitter));
        self.actions.push_back(Action::Up { link, peer: *peer, address });
        self.warn_if_weaker(peer, address);
        for other in self.links.values_mut().filter(|other| other.peer.replica == replica && other.is_up()) {
            other.extend_retire_deadline(&self.settings, now);
        }
        self.update_lane_count(replica, now);
        if let Some(redial) = self.redials.get_mut(&(replica, lane)) {
            redial.up(link);
        }
        self.assign_successor(link, peer, now);
        let renews = !superseded.is_empty();
        // Close the old links only after the `Up`, so that the embedder always has a link to send on.
        for old in superseded {
            self.watch_for_clones(old, peer, address, now);
            let peer_finished = self.links.get(&old).is_some_and(|old| old.peer_goodbye.is_some());
            self.begin_close(old, GoodbyeReason::SUPERSEDED, None, now, &mut jitter);
            if peer_finished {
                self.emit_renewed(old, link, now); // the old link has nothing left to deliver
            }
        }
        // A reload during the handshake applies to this link too.
        let is_outdated = self.offers_more_since.is_some_and(|since| began <= since);
        if let Some(state) = self.links.get_mut(&link).filter(|state| is_outdated && state.may_be_renewed())
            && self.settings.lacks(peer) != Flags::NONE
        {
            state.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        match (reason, self.links.get_mut(&link)) {
            // A reload retired the key during this renewal. Renew again, and keep this link up until its own
            // successor arrives.
            (Some(GoodbyeReason::KEY_RETIRED), Some(state)) if renews && state.may_be_renewed() => {
                state.retire_at = Some(now);
            }
            (Some(reason), _) => self.close_gracefully(link, reason, now, &mut jitter),
            (None, _) => self.peer_is_back(replica, now),
        }
        self.check_invariants();
    }

    /// Reports that `places` are now the only known addresses of `peer`.
    ///
    /// Links that this end dialed to other addresses are renewed, spread over [`RETIRE_SPREAD`]. Each stays
    /// up until its successor does. If a different process answers while the old one is alive, the mesh emits
    /// [`MeshWarning::Duplicate`].
    pub fn is_now_at(&mut self, peer: ReplicaId, places: &[SocketAddr], now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let dialed_links =
            self.links.values_mut().filter(|link| link.peer.replica == peer && link.may_be_renewed());
        for link in dialed_links.filter(|link| !places.contains(&link.address)) {
            link.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
        }
    }

    /// Reports a sign that `peer` is reachable again, such as a link on another lane or knowledge of the
    /// embedder.
    ///
    /// Lanes that are backing off are dialed immediately. To prevent a dial storm, this works only once until
    /// a link stays up. A wait after an authenticated reject is not shortened.
    pub fn peer_is_back(&mut self, peer: ReplicaId, now: Instant) {
        for (_, redial) in self.redials.range_mut((peer, 0)..=(peer, u16::MAX)) {
            redial.expedite(now);
        }
    }

    /// Reports activity on a link ([C-1](crate::protocol#c-1)): a verified record on a sealed link, or any
    /// bytes on other links. This restarts the heartbeat timeout, but does not defend the link against
    /// another process.
    pub fn heard(&mut self, link: LinkId, now: Instant) {
        if let Some(state) = self.links.get_mut(&link) {
            state.heard(now);
            self.extend_close_deadline(link, now);
        }
    }

    /// Reports that a link's send queue is still draining: the peer's machine acknowledges data or advertises
    /// a full window. Call it for [closing](Mesh::is_leaving) links before [`Mesh::handle_timeout`].
    pub fn sending(&mut self, link: LinkId, now: Instant) {
        self.extend_close_deadline(link, now);
    }

    /// Reports whether a frame is partly received on a link. While it is, the peer is pinged even with
    /// heartbeats off ([C-2](crate::protocol#c-2)). Call it when such a frame starts, and before
    /// [`Mesh::handle_timeout`].
    pub fn arriving(&mut self, link: LinkId, arriving: bool, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.set_arriving(arriving, &self.settings, now);
        }
    }

    /// Reports that a ping with this counter was sent.
    pub fn pinged(&mut self, link: LinkId, counter: u64, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.pinged(counter, now);
        }
    }

    /// Reports a pong for the ping with counter `echo`. It counts as [`Self::heard`], and proves that the
    /// peer was alive when that ping was sent ([C-1](crate::protocol#c-1)). A pong that matches no unanswered
    /// ping is ignored.
    pub fn pong(&mut self, link: LinkId, echo: u64, now: Instant) {
        let Some(state) = self.links.get_mut(&link) else { return };
        state.pong(echo, now);
        let (peer, lane, address) = (state.peer.replica, state.peer.lane, state.address);
        let (rival, replacement) = (state.take_confirmed_rival(), state.take_confirmed_replacement());
        if let Some(refused) = rival {
            self.warn(MeshWarning::Duplicate { peer, kept: address, refused }, now);
        }
        if let Some(by) = replacement {
            self.record_takeover((peer, lane), address, by, now);
        }
    }

    /// Reports the peer's goodbye, after all earlier frames have been delivered. Nothing more arrives on the
    /// link.
    ///
    /// The mesh answers with a goodbye unless this end has already sent one ([C-3](crate::protocol#c-3)).
    /// Report [`Mesh::closed`] once that goodbye is written.
    pub fn goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        let Some(state) = self.links.get_mut(&link) else { return };
        state.heard(now);
        let mut jitter = Jitter::new(random);
        let down = DownReason::Left(reason);
        // A peer that retires every new link immediately must not trigger a renewal loop without backoff.
        let stayed_up = state.imported || state.up_for(&self.settings, now) >= self.settings.stay_up_min();
        let awaits_successor = match (reason, state.peer.side) {
            _ if !state.is_up() => false,
            // Keep sending on this link until its successor is up.
            (GoodbyeReason::KEY_RETIRED, Side::Dialer) => {
                stayed_up && (state.renewing || self.renew(link, now))
            }
            // The goodbye overtook the successor's handshake.
            (GoodbyeReason::SUPERSEDED, Side::Acceptor) => true,
            (GoodbyeReason::SUPERSEDED, Side::Dialer) => state.renewing,
            _ => false,
        };
        if let Some(state) = self.links.get_mut(&link).filter(|_| awaits_successor) {
            state.await_successor(reason, &self.settings, now);
            return;
        }
        let Some(state) = self.links.get_mut(&link) else { return };
        if state.is_up() {
            // Echo the reason. After `KEY_RETIRED` the peer is still there and is redialed at once.
            self.begin_close(link, reason, Some(down), now, &mut jitter);
        } else {
            self.finish_close(link, reason, now, &mut jitter);
        }
    }

    /// Reports that the peer is at fault. The link goes down with `reason` and delivers nothing more. The
    /// peer gets a goodbye if one is [owed](DownReason::owed) ([C-3](crate::protocol#c-3)); the driver
    /// discards its further bytes until the stream ends.
    pub fn at_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        let Some(state) = self.links.get(&link) else { return };
        let mut jitter = Jitter::new(random);
        let (peer, address) = (state.peer, state.address);
        match reason.owed() {
            _ if !state.is_up() => self.fail_closing(link, reason, now, &mut jitter),
            Some(owed) => self.begin_close(link, owed, Some(reason), now, &mut jitter),
            None => self.abort(link, reason, now, &mut jitter),
        }
        self.handle_peer_fault(&peer, address, reason, now, &mut jitter);
    }

    /// Reports that a link's connection has ended: without a goodbye from the peer, for `reason`, or at the
    /// end of a graceful close. Not needed after [`Action::Close`].
    pub fn closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        if self.keep_for_successor(link) {
            return;
        }
        let Some(state) = self.links.get(&link) else { return };
        let (peer, address, was_up) = (state.peer, state.address, state.is_up());
        let reason = state.peer_goodbye.map_or(reason, |(goodbye, _)| DownReason::Left(goodbye));
        let mut jitter = Jitter::new(random);
        self.emit_down(link, reason, now, &mut jitter);
        self.remove_link(link, now);
        if was_up {
            self.handle_peer_fault(&peer, address, reason, now, &mut jitter);
        }
    }

    /// Slows down dialing after a late reject, and warns about a denied command.
    fn handle_peer_fault(
        &mut self,
        peer: &Peer,
        address: SocketAddr,
        reason: DownReason,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        match reason {
            DownReason::Rejected(reject) => {
                if let Some(refusal) = VerifiedRefusal::from_reject(peer.replica, reject) {
                    self.delay_redial(peer.replica, peer.lane, refusal, now, jitter);
                }
            }
            DownReason::Denied(command) => {
                self.warn(MeshWarning::Denied { peer: peer.replica, address, command }, now);
            }
            _ => {}
        }
    }

    /// Warns, once per peer, that a link lacks protection that this end offers.
    fn warn_if_weaker(&mut self, peer: &Peer, address: SocketAddr) {
        let missing = self.settings.lacks(peer);
        if missing == Flags::NONE {
            self.weaker.remove(&peer.replica); // warn again if a later link is weaker
            return;
        }
        let reported = self.weaker.entry(peer.replica).or_default();
        if !reported.contains(missing) {
            *reported = *reported | missing;
            self.actions.push_back(Action::Warn(MeshWarning::Weaker {
                peer: peer.replica,
                address,
                missing,
            }));
        }
    }

    /// Checks whether a new link of `peer` from `address` takes the lane of `old` away from a clone.
    ///
    /// A change of address proves nothing, because a NAT may give each connection of one process a different
    /// address. So the old link is pinged before its goodbye is sent. A dialer that is renewing the link has
    /// queued its own goodbye by then and sends no pong. A clone does not know about the new link, and answers.
    fn watch_for_clones(&mut self, old: LinkId, peer: &Peer, address: SocketAddr, now: Instant) {
        let Some(link) = self.links.get_mut(&old) else { return };
        let is_renewal = peer.side == Side::Dialer || link.peer_goodbye.is_some();
        let is_same_host = link.address.ip().to_canonical() == address.ip().to_canonical();
        if is_renewal || is_same_host || is_unauthenticated(&link.peer) != is_unauthenticated(peer) {
            return;
        }
        if link.has_goodbye() {
            link.set_replacement(address, now);
            self.actions.push_back(Action::Ping { link: old });
        } else {
            // H-13: version 1 has no pings, but it has no renewals either.
            let (lane_key, from) = ((link.peer.replica, link.peer.lane), link.address);
            self.record_takeover(lane_key, from, address, now);
        }
    }

    /// Records that one process took a lane from another, and warns if that reverses the previous takeover.
    fn record_takeover(
        &mut self,
        lane_key: (ReplicaId, u16),
        from: SocketAddr,
        by: SocketAddr,
        now: Instant,
    ) {
        if self.clones.record_takeover(lane_key, from, by, now) {
            self.warn(MeshWarning::Cloned { peer: lane_key.0, addresses: [from, by] }, now);
        }
    }

    /// Delays the next dial after a verified refusal.
    fn delay_redial(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        refusal: VerifiedRefusal,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        if let Some(redial) = self.redials.get_mut(&(peer, lane)) {
            redial.slow_down(&self.settings, refusal.retry_after, now, jitter);
        }
    }

    /// Applies new settings.
    ///
    /// - Links to removed replicas and on removed lanes are closed with `operator`.
    /// - New replicas and lanes are dialed immediately.
    /// - Links whose key is no longer accepted are renewed, spread over [`RETIRE_SPREAD`]
    ///   ([`Action::Renewed`]). The acceptor waits that long for the dialer, then closes the link with
    ///   `key_retired`. The dialer does the same if no successor is up within
    ///   [`leave_max`](MeshSettings::leave_max) or [`LEAVE_MAX`], whichever is longer.
    /// - Links that lack a required flag, or whose version is too low, are treated in the same way.
    /// - If this end now offers more flags, it renews, once, the links that it dialed and that lack them.
    /// - Lanes that are backing off are dialed within `reconnect_min`, since the cause may be fixed.
    /// - All other links keep running, with the new intervals and command policy.
    pub fn reconfigure(&mut self, settings: MeshSettings, now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let offers_more = !self.settings.flags.contains(settings.flags);
        if offers_more {
            self.offers_more_since = Some(now);
        }
        let before = mem::replace(&mut self.settings, settings);
        let settings = &self.settings;
        self.redials.retain(|&(peer, lane), _| settings.has_place(peer, lane));
        self.weaker.retain(|peer, _| settings.members.contains_key(peer));
        self.clones.retain(|peer| settings.members.contains_key(&peer));
        self.warned.retain(|(_, peer, _)| settings.members.contains_key(peer));
        for redial in self.redials.values_mut() {
            redial.reconfigure(settings, now, &mut jitter);
        }
        if !self.stopping {
            self.add_redials(now);
        }
        let mut removed: Vec<LinkId> = Vec::new();
        for (&id, link) in &mut self.links {
            link.apply_shorter_timeout(&before, &self.settings, now);
            if let Some(closing) = &mut link.closing {
                closing.set_retired(self.settings.close_reason(&link.peer).is_some(), now);
                continue;
            }
            link.reconfigure(&before, &self.settings, now, &mut jitter);
            // The acceptor allows time for the dialer, which may get the same reload, to renew the link
            // first.
            let grace = match link.peer.side {
                Side::Dialer if link.renewing => self.settings.renew_max(),
                Side::Dialer => Duration::ZERO,
                Side::Acceptor => RETIRE_SPREAD,
            };
            if self.settings.lacks(&link.peer) == Flags::NONE {
                link.upgrade_at = None;
            } else if offers_more && link.may_be_renewed() {
                link.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
            }
            match self.settings.close_reason(&link.peer) {
                None => (link.retire_at, link.retired_since) = (None, None),
                Some(GoodbyeReason::KEY_RETIRED) => {
                    // A further reload does not postpone the deadline.
                    link.retire_at.get_or_insert_with(|| now + grace + jitter.within(RETIRE_SPREAD));
                    link.retired_since.get_or_insert(now);
                }
                Some(_) => removed.push(id),
            }
        }
        for id in removed {
            self.close_gracefully(id, GoodbyeReason::OPERATOR, now, &mut jitter);
        }
        self.lanes.reconfigure(&self.settings);
        self.update_all_lane_counts(now);
    }

    /// Closes all links with `shutdown`, and stops dialing and admitting peers. The shutdown is complete when
    /// [`Mesh::is_finished`] returns true.
    pub fn shutdown(&mut self, now: Instant) {
        self.stopping = true;
        self.redials.clear();
        let up: Vec<LinkId> = self.up_links().map(|(id, _)| id).collect();
        for id in up {
            self.close_gracefully(id, GoodbyeReason::SHUTDOWN, now, &mut Jitter::new(0));
        }
        self.stop_awaiting_successors(now, &mut Jitter::new(0));
    }

    /// Hands all links off to another process, without a goodbye, and stops dialing and admitting peers.
    /// Returns the number of links handed off. The hand-off is complete when [`Mesh::is_finished`] returns
    /// true.
    ///
    /// Links that the current settings no longer accept are closed instead, because the other process has the
    /// same settings and would refuse them.
    pub fn hand_over(&mut self, now: Instant) -> usize {
        self.stopping = true;
        self.redials.clear();
        let up: Vec<_> =
            self.up_links().map(|(id, link)| (id, self.settings.close_reason(&link.peer))).collect();
        let mut handed_off = 0;
        for (id, retired) in up {
            if let Some(reason) = retired {
                // After `KEY_RETIRED` the dialer would keep the link until a successor is up, but this
                // process admits no more links.
                let is_accepted = self.links.get(&id).is_some_and(|link| link.peer.side == Side::Acceptor);
                let reason = match reason {
                    GoodbyeReason::KEY_RETIRED if is_accepted => GoodbyeReason::SHUTDOWN,
                    reason => reason,
                };
                self.close_gracefully(id, reason, now, &mut Jitter::new(0));
                continue;
            }
            handed_off += 1;
            self.actions.push_back(Action::HandOver { link: id });
            self.emit_down(id, DownReason::HandedOver, now, &mut Jitter::new(0));
            self.remove_link(id, now);
        }
        // The new process reads no frames until this one has finished, so the exported links are silent in
        // the meantime. Closing links must therefore end before the peers time out the exported ones.
        if let Some(silence) = self.settings.hand_over_silence() {
            for closing in self.links.values_mut().filter_map(|link| link.closing.as_mut()) {
                closing.until = closing.until.min(now + silence);
            }
        }
        self.stop_awaiting_successors(now, &mut Jitter::new(0));
        handed_off
    }

    /// Reports that `link` was imported from another process. The link is renewed if it lacks flags that this
    /// process offers, as after a reload. If `link_max_age` is set it is renewed soon, because its age is
    /// unknown.
    pub fn taken_over(&mut self, link: LinkId, now: Instant, random: u64) {
        let (jitter, settings) = (&mut Jitter::new(random), &self.settings);
        let Some(state) = self.links.get_mut(&link) else { return };
        if settings.lacks(&state.peer) != Flags::NONE && state.may_be_renewed() {
            state.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        state.mark_imported(settings, now, jitter);
    }

    /// Starts a graceful close of an up link (C-3). Its lane is free immediately, but it delivers frames
    /// until the peer's goodbye and only then goes down.
    fn close_gracefully(&mut self, id: LinkId, reason: GoodbyeReason, now: Instant, jitter: &mut Jitter) {
        // If the peer's goodbye has already arrived, there is nothing left to deliver.
        let goodbye = self.links.get(&id).and_then(|link| link.peer_goodbye);
        self.begin_close(id, reason, goodbye.map(|(goodbye, _)| DownReason::Left(goodbye)), now, jitter);
    }

    /// Queues a goodbye on a link, unless it is already closing. With `down`, the link goes down now for that
    /// reason and delivers nothing more.
    fn begin_close(
        &mut self,
        id: LinkId,
        reason: GoodbyeReason,
        down: Option<DownReason>,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let final_reason = match reason {
            GoodbyeReason::SUPERSEDED => DownReason::Superseded,
            _ => DownReason::Ended(reason),
        };
        let peer = link.peer.replica;
        if !link.has_goodbye() {
            return self.abort(id, down.unwrap_or(final_reason), now, jitter); // H-13
        }
        self.actions.push_back(Action::Goodbye { link: id, reason });
        match down {
            Some(down) => self.emit_down(id, down, now, jitter),
            None => self.schedule_redial(id, now, jitter),
        }
        if let Some(link) = self.links.get_mut(&id) {
            let closing = link.closing.insert(Closing {
                until: now + self.settings.leave_max(),
                retired_until: None,
                goodbye: reason,
                has_successor: reason == GoodbyeReason::SUPERSEDED,
                down: down.is_none().then_some(final_reason),
                peer_finished: false,
                connection_ended: false,
            });
            closing.set_retired(self.settings.close_reason(&link.peer).is_some(), now);
        }
        if reason == GoodbyeReason::KEY_RETIRED {
            self.expedite_redial(id, now);
        }
        self.update_lane_count(peer, now);
    }

    /// Handles the peer's goodbye on a closing link, whose frames have now all been delivered.
    ///
    /// Requests in flight are answered on the successor if the link is renewed, and abandoned if it goes
    /// down, so both ends must reach the same outcome. The dialer knows which it is, and the reason in its
    /// goodbye decides (D-13).
    fn finish_close(&mut self, id: LinkId, reason: GoodbyeReason, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get(&id) else { return };
        debug_assert!(!link.is_up(), "{id} is not closing");
        let Some(closing) = &link.closing else { return };
        let (replica, lane, side) = (link.peer.replica, link.peer.lane, link.peer.side);
        let dialer_reason = if side == Side::Dialer { closing.goodbye } else { reason };
        // A dialer says `SUPERSEDED` only once it has the successor, so only an acceptor can still be waiting
        // for one.
        let expects_successor = !closing.has_successor && !self.stopping;
        match self.link(replica, lane) {
            _ if dialer_reason != GoodbyeReason::SUPERSEDED => {
                self.emit_down(id, DownReason::Left(reason), now, jitter);
            }
            Some(by) => self.emit_renewed(id, by, now),
            None if expects_successor => {
                let until = now + self.settings.leave_max();
                if let Some(closing) = self.links.get_mut(&id).and_then(|link| link.closing.as_mut()) {
                    (closing.peer_finished, closing.until) = (true, until);
                }
            }
            None => self.emit_down(id, DownReason::Left(reason), now, jitter),
        }
    }

    /// Restarts the close deadline of a link that made progress at `at`, provided that its successor is up,
    /// which shows that the peer is alive (D-14). Only the newest closing link of a lane is extended, so that
    /// a peer cannot accumulate them.
    fn extend_close_deadline(&mut self, id: LinkId, at: Instant) {
        if self.stopping {
            return; // at shutdown all links close at once, which would make the scan below quadratic
        }
        // For the same reason, skip the scan for links without a successor.
        let has_successor =
            |link: &LinkState| link.closing.as_ref().is_some_and(|closing| closing.has_successor);
        let Some(link) = self.links.get(&id).filter(|link| has_successor(link)) else { return };
        let lane_key = (link.peer.replica, link.peer.lane);
        let mut newer = self.links.range(id..).skip(1).map(|(_, link)| link);
        let is_newest = !newer.any(|link| !link.is_up() && (link.peer.replica, link.peer.lane) == lane_key);
        if !is_newest || self.link(lane_key.0, lane_key.1).is_none() {
            return;
        }
        let until = at + self.settings.leave_max();
        if let Some(closing) = self.links.get_mut(&id).and_then(|link| link.closing.as_mut()) {
            let until = closing.retired_until.map_or(until, |at_most| until.min(at_most));
            closing.until = closing.until.max(until);
        }
    }

    /// Makes the new link `next` the successor of all closing links on its lane.
    fn assign_successor(&mut self, next: LinkId, peer: &Peer, now: Instant) {
        let lane_key = (peer.replica, peer.lane);
        let mut awaited = Vec::new();
        for (&id, link) in
            self.links.iter_mut().filter(|(_, link)| (link.peer.replica, link.peer.lane) == lane_key)
        {
            if let Some(closing) = &mut link.closing {
                closing.has_successor = true;
                awaited.extend(closing.awaits_successor().then_some(id));
            }
        }
        for id in awaited {
            self.emit_renewed(id, next, now);
        }
    }

    /// Emits `Renewed` for a fully delivered link, unless its end has already been emitted.
    fn emit_renewed(&mut self, id: LinkId, by: LinkId, now: Instant) {
        debug_assert!(self.links.get(&by).is_some_and(LinkState::is_up), "the successor of {id} is not up");
        let Some((peer, lane, _)) = self.take_end_report(id, DownReason::Superseded) else { return };
        self.actions.push_back(Action::Renewed { link: id, peer, lane, by });
        self.remove_if_ended(id, now);
    }

    /// Handles the end of a link's connection. Returns true if the link must be kept until its announced
    /// successor arrives.
    fn keep_for_successor(&mut self, id: LinkId) -> bool {
        let closing = self.links.get_mut(&id).and_then(|link| link.closing.as_mut());
        let Some(closing) = closing.filter(|closing| closing.awaits_successor()) else { return false };
        closing.connection_ended = true;
        true
    }

    /// Takes down the links that are waiting for a successor, since none will be admitted any more.
    fn stop_awaiting_successors(&mut self, now: Instant, jitter: &mut Jitter) {
        let links = self
            .links
            .iter()
            .filter(|(_, link)| link.closing.as_ref().is_some_and(Closing::awaits_successor));
        for id in links.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.emit_down(id, DownReason::Superseded, now, jitter);
        }
    }

    /// Emits `Down`, unless the link's end has already been emitted. A closing link reports the reason stored
    /// when the close began instead of `reason`.
    fn emit_down(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        let Some((peer, lane, reason)) = self.take_end_report(id, reason) else { return };
        self.actions.push_back(Action::Down { link: id, peer, lane, reason });
        self.schedule_redial(id, now, jitter);
        self.remove_if_ended(id, now);
    }

    /// Takes down a closing link whose peer is at fault. This end's goodbye is already queued, so no second
    /// one is sent.
    fn fail_closing(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        if let Some(closing) = self.links.get_mut(&id).and_then(|link| link.closing.as_mut()) {
            closing.down = closing.down.map(|_| reason);
        }
        self.emit_down(id, reason, now, jitter);
    }

    /// Returns the peer, lane and reason for a link's `Down` or `Renewed`, or `None` if one of them has
    /// already been emitted.
    fn take_end_report(&mut self, id: LinkId, reason: DownReason) -> Option<(ReplicaId, u16, DownReason)> {
        let link = self.links.get_mut(&id)?;
        let reason = match &mut link.closing {
            None => reason,
            Some(closing) => closing.down.take()?,
        };
        Some((link.peer.replica, link.peer.lane, reason))
    }

    fn remove_if_ended(&mut self, id: LinkId, now: Instant) {
        let closing = self.links.get(&id).and_then(|link| link.closing.as_ref());
        if closing.is_some_and(|closing| closing.connection_ended) {
            self.remove_link(id, now);
        }
    }

    /// Asserts the invariants that relate links and dial schedules, in debug builds. It takes more than linear
    /// time, so only methods that already visit every link call it.
    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let mut lanes_up = BTreeSet::new();
        let mut first_up = BTreeMap::new();
        for (id, link) in self.up_links() {
            let peer = &link.peer;
            assert!(!self.stopping, "{id} is up although the mesh is stopping");
            assert!(
                self.settings.has_place(peer.replica, peer.lane),
                "{id} is up on an unknown peer or lane"
            );
            assert!(lanes_up.insert((peer.replica, peer.lane)), "{id} is the second link up on its lane");
            let first = *first_up.entry(peer.replica).or_insert(link);
            assert!(
                !is_other_process(first, peer),
                "{id} leads to a second process of replica {}",
                peer.replica
            );
        }
        for (id, link) in &self.links {
            let Some(closing) = &link.closing else { continue };
            assert!(link.has_goodbye(), "{id} is closing gracefully but cannot send a goodbye");
            assert!(
                !closing.connection_ended || closing.awaits_successor(),
                "{id} has outlived its connection without awaiting a successor"
            );
        }
        let mut unauthenticated = BTreeMap::new();
        for (id, link) in &self.links {
            let this = is_unauthenticated(&link.peer);
            let others = *unauthenticated.entry(link.peer.replica).or_insert(this);
            assert!(this == others, "the replica of {id} has links with and without authentication"); // H-12
        }
        for (&(peer, lane), redial) in &self.redials {
            let is_dialed = !self.stopping && peer > self.local && self.settings.has_place(peer, lane);
            assert!(is_dialed, "lane {lane} of replica {peer} must not be dialed"); // H-1
            if let Some(id) = redial.link() {
                let link = self.links.get(&id).filter(|link| link.is_up());
                assert!(
                    link.is_some_and(|link| (link.peer.replica, link.peer.lane) == (peer, lane)),
                    "lane {lane} of replica {peer} is not redialed although {id} is no longer up"
                );
            }
        }
    }

    fn up_links(&self) -> impl Iterator<Item = (LinkId, &LinkState)> {
        self.links.iter().filter(|(_, link)| link.is_up()).map(|(&id, link)| (id, link))
    }

    /// Schedules a dial for every peer and lane that this replica dials and has no schedule for.
    fn add_redials(&mut self, now: Instant) {
        let settings = &self.settings;
        for &peer in settings.members.keys().filter(|&&peer| peer > self.local) {
            // H-1: the lower id dials.
            for lane in 0..settings.lanes {
                self.redials.entry((peer, lane)).or_insert_with(|| Redial::new(settings, now));
            }
        }
    }

    fn handle_link_timeout(&mut self, id: LinkId, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if !link.is_up() {
            let connection_ended = link.closing.as_ref().is_some_and(|closing| closing.connection_ended);
            match link.due(&self.settings).filter(|&due| due <= now) {
                Some(_) if connection_ended => self.emit_down(id, DownReason::Lost(Loss::Ended), now, jitter),
                Some(_) => self.abort(id, DownReason::Lost(Loss::Ended), now, jitter),
                None => {}
            }
            return;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let until = link.peer_goodbye.map(|(_, until)| until);
        if is_due(link.retire_at) && link.may_be_renewed() {
            link.retire_at = Some(now + self.settings.renew_max()); // close the link then if the renewal fails
            self.renew(id, now);
        } else if is_due(link.retire_at) || is_due(until) {
            let goodbye = link.peer_goodbye.map_or(GoodbyeReason::KEY_RETIRED, |(goodbye, _)| goodbye);
            self.close_gracefully(id, goodbye, now, jitter);
        } else if is_due(link.renew_at) || is_due(link.upgrade_at) {
            (link.renew_at, link.upgrade_at) = (None, None);
            // Give this renewal as much time as one for a retired key.
            link.retire_at = link.retire_at.map(|at| at.max(now + self.settings.renew_max()));
            self.renew(id, now);
        } else if link.silent_at(&self.settings).is_some_and(|at| at <= now) {
            let silence = link.silence(now);
            self.abort(id, DownReason::Lost(Loss::Silent(silence)), now, jitter);
        } else if link.take_ping(&self.settings, now) {
            self.actions.push_back(Action::Ping { link: id });
        }
    }

    /// Emits a warning about a persistent condition, at most once per [`WARN_AGAIN`].
    fn warn(&mut self, warning: MeshWarning, now: Instant) {
        let command = match warning {
            MeshWarning::Denied { command, .. } => Some(command.0),
            _ => None,
        };
        let key = (warning.kind(), warning.peer(), command);
        if self.warned.is_due(key, now) {
            self.actions.push_back(Action::Warn(warning));
        }
    }

    /// Updates the lane monitor after a link of `peer` has come up or gone.
    fn update_lane_count(&mut self, peer: ReplicaId, now: Instant) {
        // H-1: only peers that dial this replica are monitored. For the others, dial failures are reported.
        if peer >= self.local || self.stopping || !self.settings.members.contains_key(&peer) {
            return self.lanes.forget(peer);
        }
        let peer_links = || self.up_links().filter(|(_, link)| link.peer.replica == peer);
        let up = if peer_links().any(|(_, link)| link.peer.version == Version::V1) {
            self.settings.lanes // H-13: a version 1 peer has only one link
        } else {
            u16::try_from(peer_links().count()).unwrap_or(u16::MAX)
        };
        self.lanes.changed(peer, up, &self.settings, now);
    }

    fn update_all_lane_counts(&mut self, now: Instant) {
        for peer in self.settings.members.keys().copied().collect::<Vec<_>>() {
            self.update_lane_count(peer, now);
        }
    }

    /// Schedules the dial of a successor for a link, which stays up meanwhile. Returns false if the link
    /// cannot be renewed.
    fn renew(&mut self, id: LinkId, now: Instant) -> bool {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.may_be_renewed()) else { return false };
        let redial = self.redials.get_mut(&(link.peer.replica, link.peer.lane));
        link.renewing = redial.is_some_and(|redial| redial.is_up(id) && redial.renew(now));
        link.renewing
    }

    /// Closes a link's connection immediately, takes the link down and removes it.
    fn abort(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        self.actions.push_back(Action::Close { link: id });
        self.emit_down(id, reason, now, jitter);
        self.remove_link(id, now);
    }

    /// Removes a link whose end has been emitted.
    fn remove_link(&mut self, id: LinkId, now: Instant) {
        if let Some(link) = self.links.remove(&id) {
            self.update_lane_count(link.peer.replica, now);
        }
    }

    /// Schedules a redial, with backoff, if `id` is the up link of a lane that this replica dials.
    fn schedule_redial(&mut self, id: LinkId, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let redial = self.redials.get_mut(&(link.peer.replica, link.peer.lane));
        if let Some(redial) = redial.filter(|redial| redial.is_up(id)) {
            if link.up_for(&self.settings, now) >= self.settings.stay_up_min() {
                redial.reset_backoff();
            }
            redial.back_off(now, jitter);
        }
    }

    /// Cuts short the backoff on the lane of link `id`.
    fn expedite_redial(&mut self, id: LinkId, now: Instant) {
        let Some(link) = self.links.get(&id) else { return };
        if let Some(redial) = self.redials.get_mut(&(link.peer.replica, link.peer.lane)) {
            redial.expedite(now);
        }
    }
}

impl std::fmt::Debug for Mesh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mesh")
            .field("local", &self.local)
            .field("links", &self.links.keys())
            .field("stopping", &self.stopping)
            .finish_non_exhaustive()
    }
}

fn is_unauthenticated(peer: &Peer) -> bool {
    peer.authentication == Authentication::Disabled
}

fn is_authenticated_link_of(link: &LinkState, peer: &Peer) -> bool {
    link.peer.replica == peer.replica && !is_unauthenticated(&link.peer)
}

/// Whether `link` belongs to the same replica as `peer` but to a different process.
fn is_other_process(link: &LinkState, peer: &Peer) -> bool {
    let incarnation = |peer: &Peer| match peer.authentication {
        Authentication::PreSharedKey(_) if peer.incarnation != 0 => Some(peer.incarnation),
        _ => None,
    };
    let known = incarnation(&link.peer).zip(incarnation(peer));
    link.peer.replica == peer.replica && known.is_some_and(|(old, new)| old != new)
}
