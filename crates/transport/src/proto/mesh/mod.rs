//! Link management for one replica: which peers to dial and when, which of two links to keep, and when a link
//! is dead.
//!
//! A node makes these decisions in its *mesh*, which does no I/O. This module has the mesh's settings, and the types that
//! appear in the node's events.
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
//! Every link is reported as up once, and then once as down or renewed, before it is removed.
//! A *closing* link ("leaving" in the protocol) sends nothing new but may still deliver frames. Its lane is
//! free for a *replacement*, a newer link of the same peer and lane. To *renew* a link is to establish its
//! replacement first and close the old link afterwards, so that no frame is lost.
//! A closing link may take longer than `heartbeat_timeout` to deliver its backlog ([D-14](crate::protocol#d-14)).

mod action;
mod close;
mod down;
mod facts;
mod leftovers;
mod limits;
mod link;
mod liveness;
mod pings;
mod redial;
mod renewal;
mod settings;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_frame::{Command, GoodbyeReason, KeyId, ReplicaId, Status, Version};
#[cfg(feature = "node")]
use replink_handshake::LinkName;
use replink_handshake::{Authentication, DialError, Peer, Side};

pub use crate::proto::live::limits::{ARRIVING_INTERVAL, LEAVE_MAX, PINGS_IN_FLIGHT_MAX, RETIRE_SPREAD};
pub use crate::proto::live::round_trip::RoundTrip;
pub use crate::proto::standing::PROBE_LANE;
pub use action::{Action, LinkId, MeshWarning, Verdict};
#[cfg(feature = "node")]
pub(crate) use close::has_goodbye;
pub use down::{DownReason, Loss};
#[cfg(feature = "node")]
pub(crate) use facts::LinkFacts;
pub(crate) use facts::Step;
#[cfg(feature = "node")]
pub(crate) use leftovers::UnfinishedLanes;
pub use limits::{RETRY_AFTER_MAX, WARN_AGAIN};
pub use settings::{ALIVE_INTERVALS, CommandPolicy, MeshSettings, Role};
#[cfg(feature = "node")]
pub(crate) use warnings::Warned;

use crate::proto::live::chain::{Chain, Names, Tie};
use crate::proto::live::drain::Replacement;
use crate::proto::live::reports_fault;
use close::down_reason;
use leftovers::{Leftover, Leftovers};
use link::{LinkTimeout, MeshLink};
use liveness::OtherProcesses;
pub(crate) use redial::Jitter;
use redial::{Redial, VerifiedRefusal};
use renewal::Renewal;
use warnings::{LaneMonitor, PeerWarnings};

/// The number of closing links per peer and lane at which further links are refused.
const CLOSING_LINKS_MAX: usize = 8;

/// The `retry_after_ms` sent to a peer that connects during shutdown.
#[doc(hidden)]
pub const DRAINING_RETRY_MS: u32 = 1000;

#[doc(hidden)]
#[deprecated(note = "renamed to `PINGS_IN_FLIGHT_MAX`")]
pub const PINGS_UNDER_WAY_MAX: usize = PINGS_IN_FLIGHT_MAX;

/// The former name of [`MeshWarning`].
#[doc(hidden)]
#[deprecated(note = "renamed to `MeshWarning`")]
pub type Warning = MeshWarning;

/// The state of all links of one replica.
///
/// A [`Mesh`] does no I/O. The caller reports each event with the current time and, where a wait may follow,
/// a random number. It carries out the actions from [`Mesh::next_action`] in order, and calls
/// [`Mesh::handle_timeout`] when [`Mesh::next_timeout`] is reached. The caller's loop is:
///
/// 1. report all events, including received bytes;
/// 2. call [`Mesh::handle_timeout`];
/// 3. carry out every [`Action`];
/// 4. wait for I/O, at most until [`Mesh::next_timeout`].
///
/// In this order, a caller that was paused never mistakes unread data for silence.
///
/// Each `random` argument is a uniformly distributed `u64`. It adds jitter to waits and need not be secret.
///
/// A report about an unknown link is ignored, because the caller may have queued it before it saw the action
/// that removed the link.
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
/// mesh.handle_dial_failure(ReplicaId(2), 0, None, now, u64::MAX / 2); // the last argument is a random number
/// assert!(mesh.next_timeout().is_some_and(|next| next > now));
/// ```
#[doc(hidden)]
pub struct Mesh {
    local: ReplicaId,
    settings: MeshSettings,
    /// The dial schedule of each peer and lane that this replica dials (H-1).
    redials: BTreeMap<(ReplicaId, u16), Redial>,
    links: BTreeMap<LinkId, MeshLink>,
    /// Which links continue which, by peer and lane.
    chains: BTreeMap<(ReplicaId, u16), Chain<LinkId>>,
    leftovers: Leftovers,
    lanes: LaneMonitor,
    warnings: PeerWarnings,
    actions: VecDeque<Action>,
    stopping: bool,
    /// When a reload last enabled additional protection flags. A handshake that began earlier offered too few, so its
    /// link is renewed.
    offers_more_since: Option<Instant>,
    /// When [`Mesh::renew_links`] was last called. A handshake that began earlier yields a link that is outdated too.
    outdated_before: Option<Instant>,
    /// When the handshake began that `handle_candidate` has just admitted. `handle_established` needs that time, and has
    /// no argument for it.
    admitted_began: Option<Instant>,
}

impl Mesh {
    /// Creates the mesh of replica `local`, with no links. All dials are due immediately.
    pub fn new(local: ReplicaId, settings: MeshSettings, now: Instant) -> Self {
        let mut mesh = Self {
            local,
            settings,
            redials: BTreeMap::new(),
            links: BTreeMap::new(),
            chains: BTreeMap::new(),
            leftovers: Leftovers::default(),
            lanes: LaneMonitor::default(),
            warnings: PeerWarnings::default(),
            actions: VecDeque::new(),
            stopping: false,
            offers_more_since: None,
            outdated_before: None,
            admitted_began: None,
        };
        mesh.add_redials(now);
        mesh.update_all_lane_counts(now);
        mesh
    }

    /// Returns the next action. One report queues at most a few actions per link; the caller must take all of
    /// them before it waits.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns when to call [`Self::handle_timeout`], which may be in the past, or `None` if no timer is
    /// running.
    pub fn next_timeout(&self) -> Option<Instant> {
        // A dial that waits for another to finish is overdue, but waking up for it would only make the caller spin.
        let at_limit = self.peers_at_dial_limit();
        let dials = self.redials.iter().filter(|((peer, _), _)| !at_limit.contains_key(peer));
        let dials = dials.filter_map(|(_, redial)| redial.due());
        let links = self.links.values().filter_map(|link| link.due(&self.settings));
        dials.chain(links).chain(self.lanes.due()).min()
    }

    /// Handles all timers that have expired. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now: Instant, random: u64) {
        self.handle_timeout_with(&mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::handle_timeout`], for a caller that knows its links' facts.
    pub(crate) fn handle_timeout_with(&mut self, step: &mut Step<'_>) {
        let now = step.now;
        let links: Vec<LinkId> = self.links.keys().copied().collect();
        for link in links {
            self.handle_link_timeout(link, step);
        }
        for (peer, up) in self.lanes.take_due(now) {
            let lanes = self.settings.lanes;
            self.actions.push_back(Action::Warn(match up {
                0 => MeshWarning::Absent { peer },
                _ => MeshWarning::LanesMissing { peer, up, lanes },
            }));
        }
        // A peer limits the unauthenticated connections from one address, so many lanes are dialed a few at a time.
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
        up.find(|(_, link)| link.lane_key() == (peer, lane)).map(|(id, _)| id)
    }

    /// Returns whether `link` is closing gracefully ([C-3](crate::protocol#c-3)).
    pub fn is_leaving(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|link| !link.is_up())
    }

    /// Iterates over the links that are up, with their peers.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, &Peer)> {
        self.up_links().map(|(id, link)| (id, link.peer()))
    }

    /// Returns the round-trip times of `link`, once a ping has been answered.
    pub fn round_trip(&self, link: LinkId) -> Option<RoundTrip> {
        self.links.get(&link)?.round_trip()
    }

    /// Counts the links that are up and were authenticated with `key`. At zero the key is unused.
    pub fn key_in_use(&self, key: KeyId) -> usize {
        self.up_links()
            .filter(|(_, link)| link.peer().authentication == Authentication::PreSharedKey(key))
            .count()
    }

    /// Returns whether `link` is up and its peer's role permits `command`.
    #[doc(hidden)]
    #[deprecated(note = "use `MeshSettings::permits`")]
    pub fn may_send(&self, link: LinkId, command: Command) -> bool {
        let link = self.links.get(&link).filter(|link| link.is_up());
        link.is_some_and(|link| self.settings.permits(link.peer().replica, command))
    }

    /// Returns whether this replica's role permits `command`.
    #[doc(hidden)]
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
    /// it between `Verified` and `admit`, and call [`Mesh::handle_established`] directly afterwards. `began` is when
    /// the handshake started.
    ///
    /// Each peer and lane has at most one link up, and the newest wins, because a peer that reconnects has
    /// lost its old link. There are three exceptions:
    ///
    /// **A handshake that a later one has overtaken** is refused ([D-15](crate::protocol#d-15)).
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
    pub fn handle_candidate(
        &mut self,
        peer: &Peer,
        address: SocketAddr,
        began: Instant,
        now: Instant,
    ) -> Verdict {
        let refuse = |status| Verdict::Refuse { status, retry_after_ms: 0 };
        if self.stopping {
            return Verdict::Refuse { status: Status::DRAINING, retry_after_ms: DRAINING_RETRY_MS };
        }
        // The handshake has checked the roster (H-1), the key (K-2) and the terms, but a reload may have changed them since.
        if let Some(status) = self.settings.standing(peer).refusal(peer) {
            return refuse(status);
        }
        let probes = peer.version == Version::V2 && peer.lane == PROBE_LANE;
        if peer.lane >= self.settings.lanes && !probes {
            return refuse(Status::POLICY_MISMATCH);
        }
        // A probe replaces no link, so the rules about duplicates do not concern it.
        if probes {
            return Verdict::Probe;
        }
        if self.is_outranked(peer)
            || self.is_overtaken(peer, began)
            || self.has_live_rival(peer, address, began, now)
        {
            return refuse(Status::DUPLICATE_REPLICA);
        }
        if self.is_lane_full(peer.replica, peer.lane) {
            return Verdict::Refuse { status: Status::BUSY, retry_after_ms: DRAINING_RETRY_MS };
        }
        self.admitted_began = Some(began);
        match self.superseded_by(peer).first() {
            Some(&old) => Verdict::Supersede { old },
            None => Verdict::Admit,
        }
    }

    /// Returns whether a lane has so many closing links that it takes no further link.
    ///
    /// Each holds a descriptor and a send queue. Without a limit, a peer that keeps reconnecting and never answers a goodbye
    /// could exhaust both.
    pub(crate) fn is_lane_full(&self, peer: ReplicaId, lane: u16) -> bool {
        let links = self.chain(peer, lane).into_iter().flat_map(Chain::ids);
        links.filter(|&id| self.is_leaving(id)).count() >= CLOSING_LINKS_MAX
    }

    /// Returns the chain of a lane that has had a link.
    pub(crate) fn chain(&self, peer: ReplicaId, lane: u16) -> Option<&Chain<LinkId>> {
        self.chains.get(&(peer, lane))
    }

    /// Returns whether a link that `id` continues is still closing.
    fn has_older_link(&self, id: LinkId, peer: &Peer) -> bool {
        self.chain(peer.replica, peer.lane).is_some_and(|chain| chain.before(id).next().is_some())
    }

    /// Returns whether `peer` is unauthenticated while its replica has an authenticated link (H-12).
    ///
    /// Closing links count too. A new link on their lane would become their replacement, and the embedder
    /// would send it the replies to their requests.
    fn is_outranked(&self, peer: &Peer) -> bool {
        is_unauthenticated(peer) && self.links.values().any(|link| is_authenticated_link_of(link, peer))
    }

    /// Returns whether the same process already has a link on this lane from a later handshake (D-15).
    ///
    /// The dialer keeps that later link. If the delayed Finish replaced it here, each end would close the link that
    /// the other keeps.
    fn is_overtaken(&self, peer: &Peer, began: Instant) -> bool {
        self.up_links().any(|(_, link)| {
            let is_same_process = peer.version == Version::V2 && link.peer().incarnation == peer.incarnation;
            is_same_process && link.lane_key() == (peer.replica, peer.lane) && link.began() > began
        })
    }

    /// Returns whether another process of the same replica has a link and is provably alive (C-1).
    ///
    /// If so, that link is pinged again. The duplicate is reported only after the pong,
    /// because a process that has just been killed may have answered the previous ping.
    fn has_live_rival(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> bool {
        let is_rival = |link: &MeshLink| is_other_process(link, peer) && link.is_alive(&self.settings, now);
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
        let is_replaced = |link: &MeshLink| {
            let same_replica = link.peer().replica == peer.replica;
            let outranked = is_unauthenticated(link.peer()) && !is_unauthenticated(peer);
            (same_replica && (link.peer().lane == peer.lane || outranked)) || is_other_process(link, peer)
        };
        self.up_links().filter(|(_, link)| is_replaced(link)).map(|(id, _)| id).collect()
    }

    /// Returns whether a handshake with `peer` has named a link that has failed or been replaced since (R-2).
    #[cfg(feature = "node")]
    pub(crate) fn is_stale(&self, peer: &Peer, predecessor: Option<LinkName>) -> bool {
        self.chain(peer.replica, peer.lane).is_some_and(|chain| chain.is_stale(predecessor))
    }

    /// Returns whether something during its handshake has ruled out a link that this end has dialed (C-4, R-2).
    ///
    /// If the chain excuses a link that the settings refuse, [`Mesh::handle_established`] renews it again.
    #[cfg(feature = "node")]
    pub(crate) fn rules_out_dialed(&self, peer: &Peer, predecessor: Option<LinkName>) -> bool {
        let standing = self.settings.link_standing(peer);
        let chain = self.chain(peer.replica, peer.lane);
        let is_excused = chain.is_some_and(|chain| chain.excuses(peer, predecessor, standing));
        self.is_stale(peer, predecessor) || (standing.refusal(peer).is_some() && !is_excused)
    }

    /// Reports that an [`Action::Dial`] produced no link. `error` is the handshake error, if the attempt got
    /// that far.
    ///
    /// An authenticated refusal delays the next attempt by at least `reconnect_max`. Any other failure could
    /// be forged and gets the normal backoff. The mesh never stops retrying.
    pub fn handle_dial_failure(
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

    /// Reports a completed handshake: either a dialed link, or an accepted one that [`Mesh::handle_candidate`] has just
    /// admitted, with no other report in between. `link` must be a new id.
    ///
    /// Emits [`Action::Up`] and closes the links that the new one replaces. Links of another process go down
    /// before the `Up`; links that are being renewed are closed after it. Frames of a closing link on the
    /// same peer and lane must be delivered before those of the new link ([C-3](crate::protocol#c-3)).
    ///
    /// The new link is closed instead if a reload or a shutdown has ruled it out, if it was dialed and
    /// reached a different process than the one that is provably alive on the other lanes, or if it is
    /// unauthenticated and its replica has an authenticated link ([H-12](crate::protocol#h-12)).
    pub fn handle_established(
        &mut self,
        link: LinkId,
        peer: &Peer,
        address: SocketAddr,
        now: Instant,
        random: u64,
    ) {
        self.add_link(link, peer, Names::default(), address, &mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::handle_established`], for a caller that knows its links' facts, and whose handshakes name their
    /// predecessors (R-1).
    pub(crate) fn add_link(
        &mut self,
        link: LinkId,
        peer: &Peer,
        names: Names,
        address: SocketAddr,
        step: &mut Step<'_>,
    ) {
        let now = step.now;
        debug_assert!(!self.links.contains_key(&link), "{link} was already established");
        let (replica, lane) = (peer.replica, peer.lane);
        let began = match peer.side {
            Side::Dialer => self.redials.get(&(replica, lane)).and_then(Redial::dialing_since),
            Side::Acceptor => self.admitted_began.take(),
        };
        let began = began.unwrap_or(now);
        // `handle_candidate` has checked accepted links, but not dialed or imported ones.
        let has_rival = peer.side == Side::Dialer && self.has_live_rival(peer, address, began, now);
        if has_rival || self.is_outranked(peer) {
            self.actions.push_back(Action::Close { link });
            if let Some(redial) = self.redials.get_mut(&(replica, lane)).filter(|redial| redial.is_dialing())
            {
                redial.back_off(now, &mut step.jitter);
                // An attacker can cause a dial without a key, which must not delay the next dial with one.
                if has_rival {
                    redial.slow_down(&self.settings, Duration::ZERO, now, &mut step.jitter);
                }
            }
            return;
        }
        self.end_displaced_links(peer, step);
        let has_goodbye = |id: &LinkId| self.links.get(id).is_some_and(MeshLink::has_goodbye);
        let (superseded, ended): (Vec<_>, Vec<_>) =
            self.superseded_by(peer).into_iter().partition(has_goodbye);
        for old in ended {
            self.watch_for_clones(old, peer, address, now);
            // Such a peer renews no link, so it has lost this one (H-13).
            self.abort(old, DownReason::Superseded, step);
        }
        let reason =
            if self.stopping { Some(GoodbyeReason::SHUTDOWN) } else { self.settings.close_reason(peer) };
        self.links.insert(link, MeshLink::new(*peer, address, began, &self.settings, now, &mut step.jitter));
        self.chains.entry((replica, lane)).or_default().add(link, peer, names);
        self.actions.push_back(Action::Up { link, peer: *peer, address });
        let warning = self.warnings.check_protection(peer.replica, address, self.settings.lacks(peer));
        self.actions.extend(warning.map(Action::Warn));
        for (other, renewal) in renewals(&mut self.links).filter(|(other, _)| other.replica == replica) {
            renewal.extend_retire_deadline(&other, &self.settings, now);
        }
        self.update_lane_count(replica, now);
        if let Some(redial) = self.redials.get_mut(&(replica, lane)) {
            redial.up(link);
        }
        self.assign_replacement(link, peer, step);
        let renews = !superseded.is_empty();
        // Close the old links only after the `Up`, so that the embedder always has a link to send on.
        for old in superseded {
            self.watch_for_clones(old, peer, address, now);
            let peer_finished = self.links.get(&old).is_some_and(MeshLink::awaits_replacement);
            self.begin_close(old, GoodbyeReason::SUPERSEDED, None, step);
            if peer_finished {
                self.emit_replaced(old, link, step); // the old link has nothing left to deliver
            }
        }
        self.update_drains((replica, lane), now);
        // A reload during the handshake applies to this link too.
        let began_before = |reload: Option<Instant>| reload.is_some_and(|reload| began <= reload);
        let mut renewal = self.links.get_mut(&link).and_then(MeshLink::renewal_mut);
        if let Some(renewal) = &mut renewal {
            if began_before(self.offers_more_since) && self.settings.could_upgrade(peer) {
                renewal.schedule_upgrade(peer, now, &mut step.jitter);
            }
            if began_before(self.outdated_before) {
                renewal.mark_outdated(peer, &self.settings, now, &mut step.jitter);
            }
        }
        match (reason, renewal) {
            // A reload retired the key during this renewal. Renew again, and keep this link up until its own
            // replacement arrives.
            (Some(GoodbyeReason::KEY_RETIRED), Some(renewal)) if renews && renewal.can_start(peer) => {
                renewal.retire(now);
            }
            (Some(reason), _) => self.close_gracefully(link, reason, step),
            (None, _) => self.handle_peer_reachable(replica, now),
        }
        self.check_invariants();
    }

    /// Ends the links that must not hold up a new link with `peer`.
    fn end_displaced_links(&mut self, peer: &Peer, step: &mut Step<'_>) {
        // Do not drain the links of a dead process: the new link's frames would be held behind them.
        let others = self.links.iter().filter(|(_, link)| is_other_process(link, peer));
        for old in others.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.begin_close(old, GoodbyeReason::SUPERSEDED, None, step);
            self.emit_closed(old, step);
            self.hurry(old);
        }
        // Anyone may hold a link without a key, so it sends its queue only until its replica has another link (H-12).
        let unauthenticated = self.links.iter().filter(|(_, link)| {
            link.peer().replica == peer.replica && is_unauthenticated(link.peer()) && !link.is_up()
        });
        for old in unauthenticated.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.abort(old, DownReason::Superseded, step);
        }
    }

    /// Reports that `places` are now the only known addresses of `peer`.
    ///
    /// Links that this end dialed to other addresses are renewed, spread over [`RETIRE_SPREAD`]. Each stays
    /// up until its replacement does. If a different process answers while the old one is alive, the mesh
    /// emits [`MeshWarning::Duplicate`].
    pub fn handle_addresses(&mut self, peer: ReplicaId, places: &[SocketAddr], now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        for link in self.links.values_mut().filter(|link| link.peer().replica == peer) {
            let (peer, is_stale) = (*link.peer(), !places.contains(&link.address()));
            if let Some(renewal) = link.renewal_mut().filter(|_| is_stale) {
                renewal.schedule_upgrade(&peer, now, &mut jitter);
            }
        }
    }

    /// Reports a sign that `peer` is reachable again, such as a link on another lane or knowledge of the
    /// embedder.
    ///
    /// Lanes that are backing off are dialed immediately. To prevent a dial storm, this works only once until
    /// a link stays up. A wait after an authenticated reject is not shortened.
    pub fn handle_peer_reachable(&mut self, peer: ReplicaId, now: Instant) {
        for (_, redial) in self.redials.range_mut((peer, 0)..=(peer, u16::MAX)) {
            redial.expedite(now);
        }
    }

    /// Reports activity on a link ([C-1](crate::protocol#c-1)): a verified record on a sealed link, or any
    /// bytes on other links. This restarts the heartbeat timeout, but does not defend the link against
    /// another process.
    pub fn handle_activity(&mut self, link: LinkId, now: Instant) {
        if let Some(state) = self.links.get_mut(&link) {
            state.handle_heard(now);
            state.handle_progress(&self.settings, now);
        }
    }

    /// Reports that a link's send queue is still draining: the peer's machine acknowledges data or advertises
    /// a full window. Call it for [closing](Mesh::is_leaving) links before [`Mesh::handle_timeout`].
    pub fn handle_send_progress(&mut self, link: LinkId, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.handle_progress(&self.settings, now);
        }
    }

    /// Returns whether [`Mesh::handle_timeout`] may give up on a closing link.
    #[cfg(feature = "node")]
    pub(crate) fn has_overdue_close(&self, now: Instant) -> bool {
        self.links
            .values()
            .any(|link| !link.is_up() && link.due(&self.settings).is_some_and(|due| due <= now))
    }

    /// Reports that a link can no longer be written, although it still has frames to deliver. Its lane is dialed again meanwhile.
    #[cfg(feature = "node")]
    pub(crate) fn handle_write_failure(&mut self, link: LinkId, now: Instant, random: u64) {
        let Some(state) = self.links.get(&link).filter(|state| state.is_up()) else { return };
        if let Some(chain) = self.chains.get_mut(&state.lane_key()) {
            chain.forget(link);
        }
        self.schedule_redial(link, now, &mut Jitter::new(random));
    }

    /// Returns whether the frames in the socket of `link` count as unsent until the peer's host has acknowledged them (D-14).
    #[cfg(feature = "node")]
    pub(crate) fn awaits_acknowledgements(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(MeshLink::awaits_acknowledgements)
    }

    /// Reports whether a frame is partly received on a link. While it is, the peer is pinged at least
    /// once a second ([C-2](crate::protocol#c-2)). Call it when such a frame starts, and before
    /// [`Mesh::handle_timeout`].
    pub fn handle_partial_frame(&mut self, link: LinkId, arriving: bool, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.set_arriving(arriving, &self.settings, now);
        }
    }

    /// Reports that a ping with this counter was sent.
    pub fn handle_ping_sent(&mut self, link: LinkId, counter: u64, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.handle_ping_sent(counter, now);
        }
    }

    /// Reports a pong for the ping with counter `echo`. It counts as [`Self::handle_activity`], and proves that the
    /// peer was alive when that ping was sent ([C-1](crate::protocol#c-1)). A pong that matches no unanswered
    /// ping is ignored.
    pub fn handle_pong(&mut self, link: LinkId, echo: u64, now: Instant) {
        let Some(state) = self.links.get_mut(&link) else { return };
        let OtherProcesses { rival, replacement } = state.handle_pong(echo, now);
        let ((peer, lane), address) = (state.lane_key(), state.address());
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
    /// Report [`Mesh::handle_closed`] once that goodbye is written.
    pub fn handle_goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        self.handle_goodbye_with(link, reason, &mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::handle_goodbye`], for a caller that knows its links' facts.
    pub(crate) fn handle_goodbye_with(&mut self, link: LinkId, reason: GoodbyeReason, step: &mut Step<'_>) {
        let now = step.now;
        let Some(state) = self.links.get_mut(&link) else { return };
        state.handle_peer_goodbye(reason, now);
        if reports_fault(reason) {
            // The peer has discarded frames of this end, so a close that this end has begun is not graceful.
            if !state.is_up() {
                self.emit_down(link, DownReason::Left(reason), step);
            }
            self.fail(link, step);
        }
        let Some(state) = self.links.get_mut(&link) else { return };
        let (side, stayed_up) = (state.peer().side, state.has_stayed_up(&self.settings, now));
        let Some(renewal) = state.renewal_mut() else {
            return self.finish_close(link, reason, step);
        };
        let expects_replacement = match (reason, side) {
            // A peer that retires every new link immediately must not trigger a renewal loop without backoff.
            (GoodbyeReason::KEY_RETIRED, Side::Dialer) => {
                (stayed_up || renewal.is_imported()) && (renewal.is_in_progress() || self.renew(link, now))
            }
            // The goodbye overtook the replacement's handshake.
            (GoodbyeReason::SUPERSEDED, Side::Acceptor) => true,
            (GoodbyeReason::SUPERSEDED, Side::Dialer) => renewal.is_in_progress(),
            _ => false,
        };
        if expects_replacement {
            self.await_replacement(link, now);
        } else {
            // Echo the reason. After `KEY_RETIRED` the peer is still there and is redialed at once.
            self.begin_close(link, reason, Some(DownReason::Left(reason)), step);
        }
    }

    /// Reports that the peer is at fault. The link goes down with `reason` and delivers nothing more. The
    /// peer gets a goodbye if one is [owed](DownReason::owed) ([C-3](crate::protocol#c-3)); the caller
    /// discards its further bytes until the stream ends.
    pub fn handle_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_fault_with(link, reason, &mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::handle_fault`], for a caller that knows its links' facts.
    pub(crate) fn handle_fault_with(&mut self, link: LinkId, reason: DownReason, step: &mut Step<'_>) {
        let now = step.now;
        let Some(state) = self.links.get_mut(&link) else { return };
        state.handle_fault();
        let (peer, address) = (*state.peer(), state.address());
        match reason.owed() {
            _ if !state.is_up() => self.emit_down(link, reason, step), // one goodbye is enough
            Some(owed) if state.has_goodbye() => self.begin_close(link, owed, Some(reason), step),
            _ => self.abort(link, reason, step),
        }
        self.fail(link, step);
        self.handle_peer_fault(&peer, address, reason, now, &mut step.jitter);
    }

    /// Reports that a link's connection has ended: without a goodbye from the peer, for `reason`, or at the
    /// end of a graceful close. Not needed after [`Action::Close`].
    pub fn handle_closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_closed_with(link, reason, &mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::handle_closed`], for a caller that knows its links' facts.
    pub(crate) fn handle_closed_with(&mut self, link: LinkId, reason: DownReason, step: &mut Step<'_>) {
        let now = step.now;
        let Some(state) = self.links.get_mut(&link) else { return };
        let (peer, address, was_up) = (*state.peer(), state.address(), state.is_up());
        let Some(reason) = state.handle_disconnect(reason, (step.facts)(link)) else { return };
        self.end_connection(link, reason, step);
        if was_up {
            self.handle_peer_fault(&peer, address, reason, now, &mut step.jitter);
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

    /// Checks whether a new link of `peer` from `address` takes the lane of `old` away from a clone.
    ///
    /// A change of address proves nothing, because a NAT may give each connection of one process a different
    /// address. So the old link is pinged before its goodbye is sent. A dialer that is renewing the link has
    /// queued its own goodbye by then and sends no pong. A clone does not know about the new link, and answers.
    fn watch_for_clones(&mut self, old: LinkId, peer: &Peer, address: SocketAddr, now: Instant) {
        let Some(link) = self.links.get_mut(&old) else { return };
        let is_renewal = peer.side == Side::Dialer || link.awaits_replacement();
        let is_same_host = link.address().ip().to_canonical() == address.ip().to_canonical();
        if is_renewal || is_same_host || is_unauthenticated(link.peer()) != is_unauthenticated(peer) {
            return;
        }
        if link.has_goodbye() {
            link.set_replacement(address, now);
            self.actions.push_back(Action::Ping { link: old });
        } else {
            // H-13: version 1 has no pings, but it has no renewals either.
            let (lane_key, from) = (link.lane_key(), link.address());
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
        self.actions.extend(self.warnings.record_takeover(lane_key, from, by, now).map(Action::Warn));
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
    ///   `key_retired`. The dialer does the same if no replacement is up within
    ///   [`leave_max`](MeshSettings::leave_max) or [`LEAVE_MAX`], whichever is longer.
    /// - Links that lack a required flag, or whose version is too low, are treated in the same way.
    /// - If this end now offers more flags, it renews, once, the links that it dialed and that lack them.
    /// - Lanes that are backing off are dialed within `reconnect_min`, since the cause may be fixed.
    /// - All other links keep running, with the new intervals and command policy.
    pub fn reconfigure(&mut self, settings: MeshSettings, now: Instant, random: u64) {
        self.reconfigure_with(settings, &mut Step::without_facts(now, random));
    }

    /// Like [`Mesh::reconfigure`], for a caller that knows its links' facts.
    pub(crate) fn reconfigure_with(&mut self, settings: MeshSettings, step: &mut Step<'_>) {
        let now = step.now;
        if settings.offers_more_than(&self.settings) {
            self.offers_more_since = Some(now);
        }
        let before = mem::replace(&mut self.settings, settings);
        let settings = &self.settings;
        self.redials.retain(|&(peer, lane), _| settings.has_place(peer, lane));
        self.warnings.reconfigure(settings);
        for redial in self.redials.values_mut() {
            redial.reconfigure(settings, now, &mut step.jitter);
        }
        if !self.stopping {
            self.add_redials(now);
        }
        let mut removed: Vec<LinkId> = Vec::new();
        for (&id, link) in &mut self.links {
            link.reconfigure(&before, &self.settings, now, &mut step.jitter);
            if link.is_up() && !self.settings.has_place(link.peer().replica, link.peer().lane) {
                removed.push(id);
            }
        }
        for id in removed {
            self.close_gracefully(id, GoodbyeReason::OPERATOR, step);
        }
        for lane_key in self.chains.keys().copied().collect::<Vec<_>>() {
            self.update_drains(lane_key, now);
        }
        self.lanes.reconfigure(&self.settings);
        self.update_all_lane_counts(now);
    }

    /// Renews every link, including those whose handshake has begun. Call it after changing a setting that
    /// only a new connection gets, such as a larger receive buffer.
    ///
    /// Links that this end dialed are renewed within [`RETIRE_SPREAD`]. For the others, the dialer first gets
    /// that long to do the same, counted from when the link has [stayed up](MeshSettings::stay_up_min). This
    /// end then asks for a replacement by closing the link with `key_retired` ([D-13](crate::protocol#d-13)),
    /// and cannot send on that lane until the replacement is up.
    ///
    /// Version 1 and unauthenticated links stay as they are, because closing them could lose frames.
    pub fn renew_links(&mut self, now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        self.outdated_before = Some(now);
        for (peer, renewal) in renewals(&mut self.links) {
            renewal.mark_outdated(&peer, &self.settings, now, &mut jitter);
        }
    }

    /// Closes all links with `shutdown`, and stops dialing and admitting peers. The shutdown is complete when
    /// [`Mesh::is_finished`] returns true.
    pub fn shutdown(&mut self, now: Instant) {
        self.shutdown_with(&mut Step::without_facts(now, 0));
    }

    /// Like [`Mesh::shutdown`], for a caller that knows its links' facts.
    pub(crate) fn shutdown_with(&mut self, step: &mut Step<'_>) {
        self.begin_stopping();
        let up: Vec<LinkId> = self.up_links().map(|(id, _)| id).collect();
        for id in up {
            self.close_gracefully(id, GoodbyeReason::SHUTDOWN, step);
        }
        self.stop_awaiting_replacements(step);
    }

    fn begin_stopping(&mut self) {
        self.stopping = true;
        self.redials.clear();
        for link in self.links.values_mut() {
            link.drain.hurry();
        }
    }

    /// Hands all links off to another process, without a goodbye, and stops dialing and admitting peers.
    /// Returns the number of links handed off. The hand-off is complete when [`Mesh::is_finished`] returns
    /// true.
    ///
    /// Links that the current settings no longer accept are closed instead, because the other process has the
    /// same settings and would refuse them. So are the links of learned members, which it does not know.
    pub fn hand_over(&mut self, now: Instant) -> usize {
        self.hand_over_with(&mut Step::without_facts(now, 0))
    }

    /// Like [`Mesh::hand_over`], for a caller that knows its links' facts.
    pub(crate) fn hand_over_with(&mut self, step: &mut Step<'_>) -> usize {
        let now = step.now;
        let draining = self.links.iter().filter(|(_, link)| link.drain.is_extensible());
        let draining: Vec<_> = draining.map(|(&id, _)| id).collect();
        self.begin_stopping();
        let close_reason = |peer: &Peer| {
            let is_learned = self.settings.learned.contains(&peer.replica);
            self.settings.close_reason(peer).or(is_learned.then_some(GoodbyeReason::SHUTDOWN))
        };
        let up: Vec<_> = self.up_links().map(|(id, link)| (id, close_reason(link.peer()))).collect();
        let exported: Vec<_> =
            up.iter().filter(|(_, retired)| retired.is_none()).map(|&(id, _)| id).collect();
        for id in draining {
            self.leave_behind(id, &exported);
        }
        for (id, retired) in up {
            if let Some(reason) = retired {
                // After `KEY_RETIRED` the dialer would keep the link until a replacement is up, but this
                // process admits no more links.
                let is_accepted = self.links.get(&id).is_some_and(|link| link.peer().side == Side::Acceptor);
                let reason = match reason {
                    GoodbyeReason::KEY_RETIRED if is_accepted => GoodbyeReason::SHUTDOWN,
                    reason => reason,
                };
                self.close_gracefully(id, reason, step);
                self.leave_behind(id, &[]);
                continue;
            }
            self.actions.push_back(Action::HandOver { link: id });
            self.end_link(id, step, |peer, lane| Action::Down {
                link: id,
                peer,
                lane,
                reason: DownReason::HandedOver,
            });
        }
        // The new process reads no frames until this one has finished, so the exported links are silent in
        // the meantime. Closing links must therefore end before the peers time out the exported ones.
        if let Some(silence) = self.settings.hand_off_silence() {
            for close in self.links.values_mut().filter_map(MeshLink::close_mut) {
                close.shorten(now + silence);
            }
        }
        self.stop_awaiting_replacements(step);
        exported.len()
    }

    /// Records that a hand-off keeps the closing link `id`, which one of the `exported` links may continue.
    fn leave_behind(&mut self, id: LinkId, exported: &[LinkId]) {
        let Some(lane) = self.links.get(&id).map(MeshLink::lane_key) else { return };
        let continues =
            |&up: &LinkId| self.chains.get(&lane).is_some_and(|chain| chain.tie(id, up) != Tie::None);
        let renewal = exported.iter().copied().find(continues);
        self.leftovers.insert(id, Leftover { lane, renewal });
    }

    /// Returns the lanes on which [`Mesh::hand_over`] has left a link that has not carried all of its frames.
    #[cfg(feature = "node")]
    pub(crate) fn poll_unfinished_lanes(&mut self, step: &Step<'_>) -> UnfinishedLanes {
        for (&id, _) in self.links.iter().filter(|&(&id, link)| !link.losses((step.facts)(id)).has_failed()) {
            self.leftovers.handle_complete(id);
        }
        self.leftovers.lanes()
    }

    /// Returns whether one of those links may still finish.
    #[cfg(feature = "node")]
    pub(crate) fn has_open_leftovers(&self) -> bool {
        self.leftovers.ids().any(|id| self.links.contains_key(&id))
    }

    /// Reports that `link` was imported from another process. The link is renewed if it lacks flags that this
    /// process offers, as after a reload. If `link_max_age` is set it is renewed soon, because its age is
    /// unknown.
    pub fn handle_imported(&mut self, link: LinkId, now: Instant, random: u64) {
        let Some(state) = self.links.get_mut(&link) else { return };
        let peer = *state.peer();
        if let Some(renewal) = state.renewal_mut() {
            renewal.handle_import(&peer, &self.settings, now, &mut Jitter::new(random));
        }
    }

    /// Starts a graceful close of an up link (C-3). Its lane is free immediately, but it delivers frames
    /// until the peer's goodbye and only then goes down.
    fn close_gracefully(&mut self, id: LinkId, reason: GoodbyeReason, step: &mut Step<'_>) {
        // If the peer's goodbye has already arrived, there is nothing left to deliver.
        let goodbye = self.links.get(&id).and_then(MeshLink::unanswered_goodbye);
        self.begin_close(id, reason, goodbye.map(DownReason::Left), step);
    }

    /// Queues a goodbye on a link, unless it is already closing. With `down`, the link goes down now for that
    /// reason and delivers nothing more.
    fn begin_close(
        &mut self,
        id: LinkId,
        reason: GoodbyeReason,
        down: Option<DownReason>,
        step: &mut Step<'_>,
    ) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let (peer, lane) = link.lane_key();
        // Once links need a key, one without it only sends its queue. Anyone could be injecting frames into it (H-12).
        let is_untrusted = is_unauthenticated(link.peer()) && reason == GoodbyeReason::KEY_RETIRED;
        let down = down.or(is_untrusted.then(|| down_reason(reason)));
        self.actions.push_back(Action::Goodbye { link: id, reason });
        // The lane is free from here on, so its next link can come up while this one drains.
        self.schedule_redial(id, step.now, &mut step.jitter);
        if let Some(link) = self.links.get_mut(&id) {
            link.begin_close(reason, &self.settings, step.now);
        }
        if let Some(down) = down {
            self.emit_down(id, down, step);
        }
        if reason == GoodbyeReason::KEY_RETIRED {
            self.expedite_redial(id, step.now); // The peer is still there, so there is no reason to back off.
        }
        self.update_drains((peer, lane), step.now);
        self.update_lane_count(peer, step.now);
    }

    /// Handles the peer's goodbye on a closing link, whose frames have now all been delivered.
    ///
    /// Requests in flight are answered on the replacement if the link is renewed, and abandoned if it goes
    /// down, so both ends must reach the same outcome. The dialer knows which it is, and the reason in its
    /// goodbye decides (D-13).
    fn finish_close(&mut self, id: LinkId, reason: GoodbyeReason, step: &mut Step<'_>) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let ((replica, lane), side) = (link.lane_key(), link.peer().side);
        let Some(close) = link.close_mut() else { return debug_assert!(false, "{id} is not closing") };
        let dialer_reason = if side == Side::Dialer { close.goodbye() } else { reason };
        // A dialer says `SUPERSEDED` only once it has the replacement, so only an acceptor can still be
        // waiting for one.
        let expects_replacement = !close.has_replacement() && !self.stopping;
        // The peer notices no hand-off, and so counts the link as renewed.
        if let (GoodbyeReason::SUPERSEDED, Some(by)) = (dialer_reason, self.leftovers.renewal(id)) {
            return self.end_link(id, step, |peer, lane| Action::Renewed { link: id, peer, lane, by });
        }
        match (dialer_reason, self.link(replica, lane).or_else(|| self.closing_renewal(id))) {
            (GoodbyeReason::SUPERSEDED, Some(by)) => self.emit_replaced(id, by, step),
            (GoodbyeReason::SUPERSEDED, None) if expects_replacement => {
                self.await_replacement(id, step.now);
            }
            _ => self.emit_closed(id, step),
        }
    }

    /// Returns a renewal of `id` that is itself closing for its key. An acceptor has no link up until the dialer has renewed that one too.
    fn closing_renewal(&self, id: LinkId) -> Option<LinkId> {
        let chain = self.chains.get(&self.links.get(&id)?.lane_key())?;
        let newest =
            chain.ids().last().filter(|&newest| newest != id && chain.tie(id, newest) != Tie::None)?;
        let link = self.links.get(&newest)?;
        (link.drain.is_extensible() && !link.has_ended()).then_some(newest)
    }

    fn await_replacement(&mut self, id: LinkId, now: Instant) {
        if let Some(link) = self.links.get_mut(&id) {
            link.await_replacement(&self.settings, now);
        }
    }

    /// Tells the closing links of a lane which link is up on it, because their time limits depend on that (D-14).
    fn update_drains(&mut self, lane_key: (ReplicaId, u16), now: Instant) {
        let Some(chain) = self.chains.get(&lane_key) else { return };
        let up = chain.ids().filter(|id| self.links.get(id).is_some_and(MeshLink::is_up)).last();
        let is_accepted = up.is_some_and(|up| self.settings.close_reason(self.links[&up].peer()).is_none());
        for id in chain.ids().filter(|&id| Some(id) != up) {
            let replacement =
                up.map_or(Replacement::NONE, |up| Replacement { tie: chain.tie(id, up), is_accepted });
            if let Some(link) = self.links.get_mut(&id) {
                link.drain.set_replacement(replacement, now);
            }
        }
    }

    /// Keeps progress from extending the close of a link.
    fn hurry(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.drain.hurry();
        }
    }

    /// Records that a link has lost frames, and aborts the links that continue it, so that both ends learn of the gap (R-3).
    fn fail(&mut self, id: LinkId, step: &mut Step<'_>) {
        self.hurry(id);
        let Some(link) = self.links.get(&id) else { return };
        let Some(chain) = self.chains.get_mut(&link.lane_key()) else { return };
        for later in chain.fail(id, link.failing_tie()) {
            self.actions.push_back(Action::Close { link: later });
            self.emit_down(later, DownReason::Lost(Loss::OlderLinkFailed), step);
            self.remove_link(later, step);
        }
    }

    /// Makes the new link `next` the replacement of all closing links on its lane.
    fn assign_replacement(&mut self, next: LinkId, peer: &Peer, step: &mut Step<'_>) {
        let lane_key = (peer.replica, peer.lane);
        let mut awaited = Vec::new();
        for (&id, link) in self.links.iter_mut().filter(|(_, link)| link.lane_key() == lane_key) {
            if let Some(close) = link.close_mut() {
                close.handle_replacement();
                awaited.extend(link.awaits_replacement().then_some(id));
            }
        }
        for id in awaited {
            self.emit_replaced(id, next, step);
        }
    }

    /// Emits the end of a fully delivered link whose lane has gone to link `by`, unless it has already been emitted.
    fn emit_replaced(&mut self, id: LinkId, by: LinkId, step: &mut Step<'_>) {
        debug_assert!(
            self.links.get(&by).is_some_and(|by| !by.has_ended()),
            "the replacement of {id} has ended"
        );
        let chain = self.links.get(&id).and_then(|link| self.chains.get(&link.lane_key()));
        if chain.is_none_or(|chain| chain.tie(id, by) == Tie::None) {
            // The dialer may have sent frames on a link in between, which never came up here (R-2).
            return self.emit_closed(id, step);
        }
        self.end_link(id, step, |peer, lane| Action::Renewed { link: id, peer, lane, by });
    }

    /// Takes down the links that are waiting for a replacement, since none will be admitted any more.
    fn stop_awaiting_replacements(&mut self, step: &mut Step<'_>) {
        let links = self.links.iter().filter(|(_, link)| link.awaits_replacement());
        for id in links.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.emit_closed(id, step);
        }
    }

    /// Emits `Down`, unless the link's end has already been emitted.
    fn emit_down(&mut self, id: LinkId, reason: DownReason, step: &mut Step<'_>) {
        self.schedule_redial(id, step.now, &mut step.jitter);
        self.end_link(id, step, |peer, lane| Action::Down { link: id, peer, lane, reason });
    }

    /// Like [`Self::emit_down`] for a closing link, with the reason for which this end closed it, unless that would hide unread frames.
    fn emit_closed(&mut self, id: LinkId, step: &mut Step<'_>) {
        let Some(link) = self.links.get(&id) else { return };
        let Some(goodbye) = link.sent_goodbye() else { return };
        let reason = if link.losses((step.facts)(id)).has_unread_frames() {
            DownReason::Lost(Loss::Unfinished)
        } else {
            down_reason(goodbye)
        };
        self.emit_down(id, reason, step);
    }

    /// Emits the `report` of a link's end, at most once. Removes the link unless it is closing gracefully.
    fn end_link(&mut self, id: LinkId, step: &Step<'_>, report: impl FnOnce(ReplicaId, u16) -> Action) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if link.end() {
            self.actions.push_back(report(link.peer().replica, link.peer().lane));
        }
        if link.is_finished() {
            self.remove_link(id, step);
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
            let peer = link.peer();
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
            assert!(!link.is_finished(), "{id} has finished but was not removed");
            let chain = self.chains.get(&link.lane_key());
            assert!(
                chain.is_some_and(|chain| chain.ids().any(|member| member == *id)),
                "{id} is not in its chain"
            );
        }
        let mut unauthenticated = BTreeMap::new();
        for (id, link) in &self.links {
            let this = is_unauthenticated(link.peer());
            let others = *unauthenticated.entry(link.peer().replica).or_insert(this);
            // An unauthenticated link would receive the answers that were meant for an authenticated one (H-12).
            assert!(this == others, "the replica of {id} has links with and without authentication");
        }
        for (&(peer, lane), redial) in &self.redials {
            // Only the replica with the lower id dials (H-1).
            let is_dialed = !self.stopping && peer > self.local && self.settings.has_place(peer, lane);
            assert!(is_dialed, "lane {lane} of replica {peer} must not be dialed");
            if let Some(id) = redial.link() {
                let link = self.links.get(&id).filter(|link| link.is_up());
                assert!(
                    link.is_some_and(|link| link.lane_key() == (peer, lane)),
                    "lane {lane} of replica {peer} is not redialed although {id} is no longer up"
                );
            }
        }
    }

    fn up_links(&self) -> impl Iterator<Item = (LinkId, &MeshLink)> {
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

    fn handle_link_timeout(&mut self, id: LinkId, step: &mut Step<'_>) {
        let has_older_link = self.links.get(&id).is_some_and(|link| self.has_older_link(id, link.peer()));
        let Some(link) = self.links.get_mut(&id) else { return };
        if let Some(renewal) = link.renewal_mut().filter(|_| has_older_link) {
            renewal.handle_older_link(step.now);
        }
        match link.poll_timeout(&self.settings, step.now) {
            Some(LinkTimeout::Ping) => self.actions.push_back(Action::Ping { link: id }),
            Some(LinkTimeout::Renew) => _ = self.renew(id, step.now),
            Some(LinkTimeout::Goodbye(reason)) => self.close_gracefully(id, reason, step),
            Some(LinkTimeout::Abort(reason)) => self.abort(id, reason, step),
            Some(LinkTimeout::GiveUp) => {
                let reason = link.overdue_reason((step.facts)(id), &self.settings, step.now);
                self.abort(id, reason, step);
            }
            Some(LinkTimeout::Down(reason)) => self.emit_down(id, reason, step),
            None => {}
        }
    }

    /// Emits a warning about a persistent condition, at most once per [`WARN_AGAIN`].
    fn warn(&mut self, warning: MeshWarning, now: Instant) {
        self.actions.extend(self.warnings.limit(warning, now).map(Action::Warn));
    }

    /// Updates the lane monitor after a link of `peer` has come up or gone.
    fn update_lane_count(&mut self, peer: ReplicaId, now: Instant) {
        // H-1: only peers that dial this replica are monitored. For the others, dial failures are reported.
        if peer >= self.local || self.stopping || !self.settings.members.contains_key(&peer) {
            return self.lanes.forget(peer);
        }
        let peer_links = || self.up_links().filter(|(_, link)| link.peer().replica == peer);
        let up = if peer_links().any(|(_, link)| link.peer().version == Version::V1) {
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

    /// Schedules the dial of a replacement for a link, which stays up meanwhile. Returns false if the link
    /// cannot be renewed.
    fn renew(&mut self, id: LinkId, now: Instant) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        let (peer, redial) = (*link.peer(), self.redials.get_mut(&link.lane_key()));
        let Some(renewal) = link.renewal_mut().filter(|renewal| renewal.can_start(&peer)) else {
            return false;
        };
        let is_scheduled = redial.is_some_and(|redial| redial.is_up(id) && redial.renew(now));
        if is_scheduled {
            renewal.start();
        }
        is_scheduled
    }

    /// Closes a link's connection immediately, takes the link down and removes it.
    fn abort(&mut self, id: LinkId, reason: DownReason, step: &mut Step<'_>) {
        self.actions.push_back(Action::Close { link: id });
        self.end_connection(id, reason, step);
    }

    /// Takes down and removes a link whose connection is over.
    fn end_connection(&mut self, id: LinkId, reason: DownReason, step: &mut Step<'_>) {
        if self.links.get(&id).is_some_and(|link| link.losses((step.facts)(id)).has_failed()) {
            self.fail(id, step);
        }
        self.emit_down(id, reason, step);
        self.remove_link(id, step);
    }

    /// Removes a link whose end has been emitted.
    fn remove_link(&mut self, id: LinkId, step: &Step<'_>) {
        if let Some(link) = self.links.remove(&id) {
            if self.leftovers.contains(id) && !link.losses((step.facts)(id)).has_failed() {
                self.leftovers.handle_complete(id);
            }
            if let Some(chain) = self.chains.get_mut(&link.lane_key()) {
                chain.remove(id);
            }
            self.update_drains(link.lane_key(), step.now);
            self.update_lane_count(link.peer().replica, step.now);
        }
    }

    /// Schedules a redial, with backoff, if `id` is the up link of a lane that this replica dials.
    fn schedule_redial(&mut self, id: LinkId, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let redial = self.redials.get_mut(&link.lane_key());
        if let Some(redial) = redial.filter(|redial| redial.is_up(id)) {
            if link.has_stayed_up(&self.settings, now) {
                redial.reset_backoff();
            }
            redial.back_off(now, jitter);
        }
    }

    /// Cuts short the backoff on the lane of link `id`.
    fn expedite_redial(&mut self, id: LinkId, now: Instant) {
        let Some(link) = self.links.get(&id) else { return };
        if let Some(redial) = self.redials.get_mut(&link.lane_key()) {
            redial.expedite(now);
        }
    }
}

// The names that the inputs had in 0.1.0.
impl Mesh {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_candidate`")]
    pub fn judge(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> Verdict {
        self.handle_candidate(peer, address, began, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_dial_failure`")]
    pub fn dial_failed(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        error: Option<&DialError>,
        now: Instant,
        random: u64,
    ) {
        self.handle_dial_failure(peer, lane, error, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_established`")]
    pub fn established(&mut self, link: LinkId, peer: &Peer, address: SocketAddr, now: Instant, random: u64) {
        self.handle_established(link, peer, address, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_addresses`")]
    pub fn is_now_at(&mut self, peer: ReplicaId, places: &[SocketAddr], now: Instant, random: u64) {
        self.handle_addresses(peer, places, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_peer_reachable`")]
    pub fn peer_is_back(&mut self, peer: ReplicaId, now: Instant) {
        self.handle_peer_reachable(peer, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_activity`")]
    pub fn heard(&mut self, link: LinkId, now: Instant) {
        self.handle_activity(link, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_send_progress`")]
    pub fn sending(&mut self, link: LinkId, now: Instant) {
        self.handle_send_progress(link, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_partial_frame`")]
    pub fn arriving(&mut self, link: LinkId, arriving: bool, now: Instant) {
        self.handle_partial_frame(link, arriving, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_ping_sent`")]
    pub fn pinged(&mut self, link: LinkId, counter: u64, now: Instant) {
        self.handle_ping_sent(link, counter, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_pong`")]
    pub fn pong(&mut self, link: LinkId, echo: u64, now: Instant) {
        self.handle_pong(link, echo, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_goodbye`")]
    pub fn goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        self.handle_goodbye(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_fault`")]
    pub fn at_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_fault(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_closed`")]
    pub fn closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        self.handle_closed(link, reason, now, random);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_imported`")]
    pub fn taken_over(&mut self, link: LinkId, now: Instant, random: u64) {
        self.handle_imported(link, now, random);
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

/// Iterates over the renewal timers of the links that are up, with their peers.
fn renewals(links: &mut BTreeMap<LinkId, MeshLink>) -> impl Iterator<Item = (Peer, &mut Renewal)> {
    links.values_mut().filter_map(|link| Some((*link.peer(), link.renewal_mut()?)))
}

fn is_unauthenticated(peer: &Peer) -> bool {
    peer.authentication == Authentication::Disabled
}

fn is_authenticated_link_of(link: &MeshLink, peer: &Peer) -> bool {
    link.peer().replica == peer.replica && !is_unauthenticated(link.peer())
}

/// Whether `link` belongs to the same replica as `peer` but to a different process.
fn is_other_process(link: &MeshLink, peer: &Peer) -> bool {
    let incarnation = |peer: &Peer| match peer.authentication {
        Authentication::PreSharedKey(_) if peer.incarnation != 0 => Some(peer.incarnation),
        _ => None,
    };
    let known = incarnation(link.peer()).zip(incarnation(peer));
    link.peer().replica == peer.replica && known.is_some_and(|(old, new)| old != new)
}
