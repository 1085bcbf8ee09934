//! Which links there are: whom to dial and when, which of two links stays, which ones are dead.
//!
//! A [`Mesh`] is pure. The driver reports what happened, with the time and, where a wait may
//! follow, a random number. It carries out what [`Mesh::next_action`] gives, in that order, and
//! calls [`Mesh::handle_timeout`] when [`Mesh::next_timeout`] has come. A driver's loop:
//!
//! 1. report everything that has happened, bytes that were read before timeouts;
//! 2. [`Mesh::handle_timeout`];
//! 3. carry out every [`Action`];
//! 4. wait for something to happen, at most until [`Mesh::next_timeout`].
//!
//! A driver that was stopped for a while so never takes for silence what it has not read yet.
//!
//! `random` is a number from anywhere in `u64`, each as likely. It spreads waits and is no secret.

mod action;
mod down;
mod link;
mod redial;
mod settings;
mod warnings;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_frame::{Flags, GoodbyeReason, KeyId, ReplicaId, Status, Version};
use replink_handshake::{Authentication, DialError, Peer, Side};

pub use action::{Action, LinkId, MeshWarning, Verdict};
#[cfg(feature = "blocking")]
pub(crate) use down::owed_for;
pub use down::{DownReason, Loss};
pub use link::RoundTrip;
pub use settings::{ALIVE_INTERVALS, CommandPolicy, MeshSettings, Role};
pub(crate) use warnings::Warned;

use link::{Leaving, LinkState};
use redial::{Jitter, ProvedRefusal, Slot};
use warnings::{Clones, Lanes};

/// Links of one peer and lane that may be on their way out when another one comes.
const LEAVING_MAX: usize = 8;

/// The longest wait that a peer's `retry_after_ms` can ask for.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// How long a link may take to leave ([C-3](crate::protocol#c-3)), where there is no `heartbeat_timeout`.
pub const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Over how long the links of a retired key leave, so that not all are made anew in one instant.
pub const RETIRE_SPREAD: Duration = Duration::from_secs(2);

/// For how long links of many lanes are waited for that come one after the other.
const LANES_WAIT_MAX: Duration = Duration::from_secs(60);

/// When a peer should come back that finds us leaving, in milliseconds.
pub const DRAINING_RETRY_MS: u32 = 1000;

/// The time between two pings while a frame is arriving, where heartbeats are off ([C-2](crate::protocol#c-2)): the
/// pings of the peer, if it has some, wait behind that frame.
pub const ARRIVING_INTERVAL: Duration = Duration::from_secs(1);

/// The lane that a probe dials. No replica has it, so a probe in the name of a running replica does
/// not take its link over. Version 1 has no lanes.
pub const PROBE_LANE: u16 = u16::MAX;

/// How long it takes until the same is said again of the same peer, where it goes on.
pub const WARN_AGAIN: Duration = Duration::from_secs(60);

/// Pings of one link that wait for their pong; older ones are forgotten.
pub const PINGS_UNDER_WAY_MAX: usize = 16;

/// The state of all links of one replica. See the [module](self).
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
/// // Nobody is there: it is tried again, after a wait that grows.
/// mesh.dial_failed(ReplicaId(2), 0, None, now, u64::MAX / 2); // a random number, which spreads waits
/// assert!(mesh.next_timeout().is_some_and(|next| next > now));
/// ```
pub struct Mesh {
    local: ReplicaId,
    settings: MeshSettings,
    /// What is to be dialed (H-1), by peer and lane.
    slots: BTreeMap<(ReplicaId, u16), Slot>,
    links: BTreeMap<LinkId, LinkState>,
    /// What was said to be missing on links of a peer.
    weaker: BTreeMap<ReplicaId, Flags>,
    clones: Clones,
    lanes: Lanes,
    /// When what was said of whom.
    warned: Warned<(&'static str, ReplicaId, Option<u8>)>,
    actions: VecDeque<Action>,
    stopping: bool,
    /// When a reload last had this end take part in more than before.
    offers_more_since: Option<Instant>,
}

impl Mesh {
    /// The mesh of replica `local`, without a link. What is to be dialed is due at once.
    pub fn new(local: ReplicaId, settings: MeshSettings, now: Instant) -> Self {
        let mut mesh = Self {
            local,
            settings,
            slots: BTreeMap::new(),
            links: BTreeMap::new(),
            weaker: BTreeMap::new(),
            clones: Clones::default(),
            lanes: Lanes::default(),
            warned: Warned::default(),
            actions: VecDeque::new(),
            stopping: false,
            offers_more_since: None,
        };
        mesh.add_slots(now);
        mesh.count_all_lanes(now);
        mesh
    }

    /// The next thing to do. A report adds a few for each link at most; a driver takes them all
    /// before it waits.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When to call [`Self::handle_timeout`]; may be past. `None` if there is nothing to wait for.
    pub fn next_timeout(&self) -> Option<Instant> {
        let dialed = self.fully_dialed();
        let dials = self.slots.iter().filter(|((peer, _), _)| !dialed.contains_key(peer));
        let dials = dials.filter_map(|(_, slot)| slot.due());
        let links = self.links.values().filter_map(|link| link.due(&self.settings));
        dials.chain(links).chain(self.lanes.due()).min()
    }

    /// Does what is due. Calling it early does nothing.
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
        let mut dialing = self.dialing();
        for (&(peer, lane), slot) in &mut self.slots {
            let at_once = dialing.entry(peer).or_default();
            if slot.due().is_some_and(|due| due <= now) && *at_once < self.settings.dials_at_once {
                *at_once += 1;
                slot.dial(now);
                self.actions.push_back(Action::Dial { peer, lane });
            }
        }
    }

    /// On how many lanes each peer is being dialed.
    fn dialing(&self) -> BTreeMap<ReplicaId, usize> {
        let mut dialing = BTreeMap::new();
        for (&(peer, _), _) in self.slots.iter().filter(|(_, slot)| slot.is_dialing()) {
            *dialing.entry(peer).or_default() += 1;
        }
        dialing
    }

    /// The peers of whom no further lane is dialed before one of the others has ended.
    fn fully_dialed(&self) -> BTreeMap<ReplicaId, usize> {
        let mut dialing = self.dialing();
        dialing.retain(|_, at_once| *at_once >= self.settings.dials_at_once);
        dialing
    }

    /// What this mesh is configured with.
    pub fn settings(&self) -> &MeshSettings {
        &self.settings
    }

    /// The link to `peer` on `lane`, if it is up.
    pub fn link(&self, peer: ReplicaId, lane: u16) -> Option<LinkId> {
        let mut up = self.up_links();
        up.find(|(_, link)| link.peer.replica == peer && link.peer.lane == lane).map(|(id, _)| id)
    }

    /// Whether a link is on its way out ([C-3](crate::protocol#c-3)).
    pub fn is_leaving(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|link| !link.is_up())
    }

    /// All links that are up, and who is at their other end.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, &Peer)> {
        self.up_links().map(|(id, link)| (id, &link.peer))
    }

    /// What the pings of a link have shown so far.
    pub fn round_trip(&self, link: LinkId) -> Option<RoundTrip> {
        self.links.get(&link)?.round_trip()
    }

    /// How many links are up that were made with this key. A key without any is out of use.
    pub fn key_in_use(&self, key: KeyId) -> usize {
        self.up_links()
            .filter(|(_, link)| link.peer.authentication == Authentication::PreSharedKey(key))
            .count()
    }

    /// Whether the mesh was shut down and its last link is gone.
    pub fn is_finished(&self) -> bool {
        self.stopping && self.links.is_empty()
    }

    /// Whether to admit a peer that has proved itself ([D-11](crate::protocol#d-11)): to be asked between `Verified`
    /// and `admit`, and [`Mesh::established`] to be reported right behind. `began` is when its handshake did.
    ///
    /// There is at most one link per peer and lane, and the newest wins: a peer that comes again has lost the old one.
    /// The exception is another *process* under the same id, which shows in the incarnation. It is turned away while
    /// the first one, by a link on whichever lane, has answered a ping that was sent within
    /// [`MeshSettings::alive_window`](super::MeshSettings::alive_window) and a round trip, or has made or taken over
    /// that link since ([C-1](crate::protocol#c-1)). Nothing else that comes on a link speaks for it, for someone may
    /// have held that back; where pings are off nothing does. Without an incarnation, in version 1 and where
    /// authentication is disabled, processes can't be told apart. A peer without authentication is turned away while
    /// there is a link of that replica with it ([H-12](crate::protocol#h-12)).
    pub fn judge(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> Verdict {
        let refuse = |status| Verdict::Refuse { status, retry_after_ms: 0 };
        if self.stopping {
            return Verdict::Refuse { status: Status::DRAINING, retry_after_ms: DRAINING_RETRY_MS };
        }
        // The configuration may have changed while the hands were shaken.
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
        if self.turns_away(peer, address, began, now) {
            return refuse(Status::DUPLICATE_REPLICA);
        }
        // Each old link has its connection and its queue for as long as it may leave: whoever comes again and again, and answers
        // no goodbye, would have as many as he likes.
        let place = (peer.replica, peer.lane);
        let leaving =
            self.links.values().filter(|link| !link.is_up() && (link.peer.replica, link.peer.lane) == place);
        if leaving.count() >= LEAVING_MAX {
            return Verdict::Refuse { status: Status::BUSY, retry_after_ms: DRAINING_RETRY_MS };
        }
        match self.superseded_by(peer).first() {
            Some(&old) => Verdict::Supersede { old },
            None => Verdict::Admit,
        }
    }

    /// Whether another process of the same replica is demonstrably alive, as far as is known. It is asked once more:
    /// only when it answers that is it said that there are two, for a process that was killed just now may have
    /// answered the ping before.
    fn turns_away(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> bool {
        // H-12: what proves nothing takes over from nothing that was proved.
        if proves_nothing(peer) && self.up_links().any(|(_, link)| is_proved_link_of(link, peer)) {
            return true;
        }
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

    /// The links that are up and that a link of `peer` takes over from: the one on its lane,
    /// those of a process that it has replaced, and where it is proved one that is not (H-12).
    fn superseded_by(&self, peer: &Peer) -> Vec<LinkId> {
        let is_older = |link: &LinkState| {
            let is_its = link.peer.replica == peer.replica;
            let is_unproved = proves_nothing(&link.peer) && !proves_nothing(peer);
            (is_its && (link.peer.lane == peer.lane || is_unproved)) || is_other_process(link, peer)
        };
        self.up_links().filter(|(_, link)| is_older(link)).map(|(id, _)| id).collect()
    }

    /// A [`Action::Dial`] made no link; `error` is why the handshake failed, if it got that far.
    ///
    /// After an authenticated refusal the next attempt is slow. Anything else could be anyone's doing: it is
    /// tried again after the usual wait. Neither ends the trying.
    pub fn dial_failed(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        error: Option<&DialError>,
        now: Instant,
        random: u64,
    ) {
        let mut jitter = Jitter::new(random);
        let Some(slot) = self.slots.get_mut(&(peer, lane)).filter(|slot| slot.is_dialing()) else { return };
        slot.back_off(now, &mut jitter);
        if let Some(refusal) = error.and_then(|error| ProvedRefusal::in_dial(peer, error)) {
            self.refused(peer, lane, refusal, now, &mut jitter);
        }
    }

    /// A handshake made a link: one that was dialed, or one that was accepted after
    /// [`Mesh::judge`] admitted it, with no other report in between. `link` was never used before.
    ///
    /// Makes it [`Action::Up`], and ends what it takes over from: before it those of another process, and behind it
    /// those that it is made in the place of. What is delivered of a link of the same peer and lane that is leaving
    /// comes before what is delivered of this one ([C-3](crate::protocol#c-3)). If there can be no such link any more,
    /// because of a reload or a shutdown, it is ended instead. So it is if it was dialed and reached another process
    /// than the other lanes, which are demonstrably alive.
    pub fn established(&mut self, link: LinkId, peer: &Peer, address: SocketAddr, now: Instant, random: u64) {
        debug_assert!(!self.links.contains_key(&link), "{link} is not new");
        let mut jitter = Jitter::new(random);
        let (replica, lane) = (peer.replica, peer.lane);
        let began = self.slots.get(&(replica, lane)).and_then(Slot::dialing_since).unwrap_or(now);
        if peer.side == Side::Dialer && self.turns_away(peer, address, began, now) {
            self.actions.push_back(Action::Close { link });
            if let Some(slot) = self.slots.get_mut(&(replica, lane)).filter(|slot| slot.is_dialing()) {
                slot.back_off(now, &mut jitter);
                slot.slow_down(&self.settings, Duration::ZERO, now, &mut jitter);
            }
            return;
        }
        // What a process still has to say that is not alive is not waited for: the newcomer's frames would have to
        // wait behind it.
        let others = self.links.iter().filter(|(_, link)| is_other_process(link, peer));
        for old in others.map(|(&id, _)| id).collect::<Vec<_>>() {
            let down = DownReason::Superseded;
            self.leave_for(old, GoodbyeReason::SUPERSEDED, Some(down), now, &mut jitter);
            self.take_down(old, down, now, &mut jitter); // where it was leaving already
        }
        let has_goodbye = |id: &LinkId| self.links.get(id).is_some_and(|old| old.peer.version == Version::V2);
        let (superseded, ended): (Vec<_>, Vec<_>) =
            self.superseded_by(peer).into_iter().partition(has_goodbye);
        for old in ended {
            self.watch_for_clones(old, replica, address, now);
            self.leave(old, GoodbyeReason::SUPERSEDED, now, &mut jitter); // H-13: at once
        }
        let reason = if self.stopping { Some(GoodbyeReason::SHUTDOWN) } else { self.settings.retires(peer) };
        self.links.insert(link, LinkState::new(*peer, address, &self.settings, now, &mut jitter));
        self.actions.push_back(Action::Up { link, peer: *peer, address });
        self.warn_if_weaker(peer, address);
        for other in self.links.values_mut().filter(|other| other.peer.replica == replica && other.is_up()) {
            other.put_off_retiring(&self.settings, now);
        }
        self.count_lanes(replica, now);
        if let Some(slot) = self.slots.get_mut(&(replica, lane)) {
            slot.up(link);
        }
        self.succeed(link, peer, now);
        let renews = !superseded.is_empty();
        // Only now, so that there is a link to send on all the time.
        for old in superseded {
            self.watch_for_clones(old, replica, address, now);
            let said_last = self.links.get(&old).is_some_and(|old| old.last_said.is_some());
            self.leave_for(old, GoodbyeReason::SUPERSEDED, None, now, &mut jitter);
            if said_last {
                self.renewed(old, link, now); // nothing more comes
            }
        }
        // A reload that came while hands were shaken is for this link too.
        let is_outdated = self.offers_more_since.is_some_and(|since| began <= since);
        if let Some(state) = self.links.get_mut(&link).filter(|state| is_outdated && state.may_be_renewed())
            && self.settings.lacks(peer) != Flags::NONE
        {
            state.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        match (reason, self.links.get_mut(&link)) {
            // A reload came in between. The one before stays until the next one is there, and so does this one.
            (Some(GoodbyeReason::KEY_RETIRED), Some(state)) if renews && state.may_be_renewed() => {
                state.retire_at = Some(now);
            }
            (Some(reason), _) => self.leave(link, reason, now, &mut jitter),
            (None, _) => self.peer_is_back(replica, now),
        }
    }

    /// `peer` is reached at these `places` and at no other, as far as is known. Links that this end has made elsewhere are
    /// made anew, spread over [`RETIRE_SPREAD`]; each stays until the next one is there. Where another process answers, and
    /// the old one is alive, there are two: that is [told](MeshWarning::Duplicate).
    pub fn is_now_at(&mut self, peer: ReplicaId, places: &[SocketAddr], now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let dialed =
            self.links.values_mut().filter(|link| link.peer.replica == peer && link.may_be_renewed());
        for link in dialed.filter(|link| !places.contains(&link.address)) {
            link.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
            self.clones.forget((peer, link.peer.lane));
        }
    }

    /// There is a sign that `peer` is reachable again: a link on another lane, or something that
    /// the embedder knows. What waits to be dialed is dialed at once; once only, until a link
    /// stays up, so that this can't make a storm. A wait after an authenticated reject goes on.
    pub fn peer_is_back(&mut self, peer: ReplicaId, now: Instant) {
        for (_, slot) in self.slots.range_mut((peer, 0)..=(peer, u16::MAX)) {
            slot.hurry(now);
        }
    }

    /// The peer has shown life on a link ([C-1](crate::protocol#c-1)): on a sealed one by a record that verified, on
    /// any other by whatever came. It renews the heartbeat timer, and does not speak for the link against a newcomer.
    pub fn heard(&mut self, link: LinkId, now: Instant) {
        if let Some(state) = self.links.get_mut(&link) {
            state.heard(now);
            self.has_moved(link, now);
        }
    }

    /// What waits on a link still goes out, as far as can be seen: the peer's machine takes it, or says that it has no
    /// room. To be told before [`Mesh::handle_timeout`] of links that are [leaving](Mesh::is_leaving).
    pub fn sending(&mut self, link: LinkId, now: Instant) {
        self.has_moved(link, now);
    }

    /// Whether a frame has come in part on a link. While it has, the peer is sent pings also where heartbeats are
    /// off ([C-2](crate::protocol#c-2)). To be told when it begins, and before [`Mesh::handle_timeout`].
    pub fn arriving(&mut self, link: LinkId, arriving: bool, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.set_arriving(arriving, &self.settings, now);
        }
    }

    /// The ping that was asked for is on its way, with this counter.
    pub fn pinged(&mut self, link: LinkId, counter: u64, now: Instant) {
        if let Some(link) = self.links.get_mut(&link) {
            link.pinged(counter, now);
        }
    }

    /// A pong came that answers the ping with the counter `echo`. Counts as [`Self::heard`], and as a proof that the
    /// peer was there when that ping was sent ([C-1](crate::protocol#c-1)), unless it fits no ping that waits for an
    /// answer.
    pub fn pong(&mut self, link: LinkId, echo: u64, now: Instant) {
        let Some(state) = self.links.get_mut(&link) else { return };
        state.pong(echo, now);
        let (peer, kept) = (state.peer.replica, state.address);
        if let Some(refused) = state.take_proved_rival() {
            self.warn(MeshWarning::Duplicate { peer, kept, refused }, now);
        }
    }

    /// The peer said goodbye, and all before it was delivered. Nothing more comes on this link: it ends, and
    /// [`Mesh::closed`] is to be reported, once our own goodbye is out too, which answers the peer's unless it was
    /// said before ([C-3](crate::protocol#c-3)).
    pub fn goodbye(&mut self, link: LinkId, reason: GoodbyeReason, now: Instant, random: u64) {
        let Some(state) = self.links.get_mut(&link) else { return };
        state.heard(now);
        let mut jitter = Jitter::new(random);
        let down = DownReason::Left(reason);
        // A peer that says so on every link at once gets none beside it.
        let stayed_up =
            state.was_taken_over || state.up_for(&self.settings, now) >= self.settings.stay_up_min();
        let waits = match (reason, state.peer.side) {
            _ if !state.is_up() => false,
            // What is sent until another link has its place still goes out on this one.
            (GoodbyeReason::KEY_RETIRED, Side::Dialer) => {
                stayed_up && (state.renewing || self.renew(link, now))
            }
            // The other link is on its way, and this goodbye was faster.
            (GoodbyeReason::SUPERSEDED, Side::Acceptor) => true,
            (GoodbyeReason::SUPERSEDED, Side::Dialer) => state.renewing,
            _ => false,
        };
        if let Some(state) = self.links.get_mut(&link).filter(|_| waits) {
            state.let_be_renewed(reason, &self.settings, now);
            return;
        }
        let Some(state) = self.links.get_mut(&link) else { return };
        if state.is_up() {
            // If it retires a key the peer stays, with another one.
            self.leave_for(link, reason, Some(down), now, &mut jitter);
        } else {
            self.has_left(link, reason, now, &mut jitter);
        }
    }

    /// The peer is at fault, which ends the link for this reason: nothing more is delivered. It is told so, if there is
    /// something that it is [owed](DownReason::owed) ([C-3](crate::protocol#c-3)), and whatever it sends is thrown away
    /// until the end of the stream.
    pub fn at_fault(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        let Some(state) = self.links.get(&link) else { return };
        let mut jitter = Jitter::new(random);
        let (peer, address) = (state.peer, state.address);
        match reason.owed() {
            _ if !state.is_up() => self.fail_leaving(link, reason, now, &mut jitter),
            Some(owed) => self.leave_for(link, owed, Some(reason), now, &mut jitter),
            None => self.lose(link, reason, now, &mut jitter),
        }
        self.accuse(&peer, address, reason, now, &mut jitter);
    }

    /// A link ended without a goodbye from the peer, for this reason, or one that was leaving has ended. Not
    /// needed after [`Action::Close`].
    pub fn closed(&mut self, link: LinkId, reason: DownReason, now: Instant, random: u64) {
        if self.outlives_connection(link) {
            return;
        }
        let Some(state) = self.links.get(&link) else { return };
        let (peer, address, was_up) = (state.peer, state.address, state.is_up());
        let reason = state.last_said.map_or(reason, |(said, _)| DownReason::Left(said));
        let mut jitter = Jitter::new(random);
        self.take_down(link, reason, now, &mut jitter);
        self.forget(link, now);
        if was_up {
            self.accuse(&peer, address, reason, now, &mut jitter);
        }
    }

    /// What an operator has to know of the end of a link.
    fn accuse(
        &mut self,
        peer: &Peer,
        address: SocketAddr,
        reason: DownReason,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        match reason {
            DownReason::Rejected(reject) => {
                if let Some(refusal) = ProvedRefusal::in_reject(peer.replica, reject) {
                    self.refused(peer.replica, peer.lane, refusal, now, jitter);
                }
            }
            DownReason::Denied(command) => {
                self.warn(MeshWarning::Denied { peer: peer.replica, address, command }, now);
            }
            _ => {}
        }
    }

    /// Says it once of each peer that its links are weaker than this end would have them.
    fn warn_if_weaker(&mut self, peer: &Peer, address: SocketAddr) {
        let missing = self.settings.lacks(peer);
        if missing == Flags::NONE {
            self.weaker.remove(&peer.replica); // Should it become weaker again, that is news.
            return;
        }
        let told = self.weaker.entry(peer.replica).or_default();
        if !told.contains(missing) {
            *told = *told | missing;
            self.actions.push_back(Action::Warn(MeshWarning::Weaker {
                peer: peer.replica,
                address,
                missing,
            }));
        }
    }

    /// A link of the same process takes over from `old`. If another address does so in turn, that is no process
    /// that has come to another address.
    fn watch_for_clones(&mut self, old: LinkId, peer: ReplicaId, address: SocketAddr, now: Instant) {
        let Some((old, lane)) = self.links.get(&old).map(|link| (link.address, link.peer.lane)) else {
            return;
        };
        if self.clones.taken_over((peer, lane), old, address, now) {
            self.warn(MeshWarning::Cloned { peer, addresses: [old, address] }, now);
        }
    }

    /// The next attempt is slow.
    fn refused(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        refusal: ProvedRefusal,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        if let Some(slot) = self.slots.get_mut(&(peer, lane)) {
            slot.slow_down(&self.settings, refusal.retry_after, now, jitter);
        }
    }

    /// Puts a new configuration in force.
    ///
    /// - Links to replicas that are not on the roster any more leave with `operator`, and so do
    ///   lanes that are gone. Replicas and lanes that are new are due to be dialed at once.
    /// - Links whose key is no longer accepted are made anew, spread over [`RETIRE_SPREAD`]: the end that dials makes
    ///   another one beside each, which then has its place ([`Action::Renewed`]). The other end has as much patience,
    ///   and leaves then with `key_retired`; so does the first one where another link does not come about within
    ///   [`leave_max`](MeshSettings::leave_max), or [`LEAVE_MAX`](super::LEAVE_MAX) if that is more.
    /// - So are links that have not what is required now, or are of a version that is too low.
    /// - Where this end takes part in more than before, it makes the links anew, once, that it dials and that could have it.
    /// - What waits to be dialed is dialed within `reconnect_min`: the reason why it waits may be gone.
    /// - Other links keep running, with the new intervals and the new policy.
    pub fn reconfigure(&mut self, settings: MeshSettings, now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let offers_more = !self.settings.flags.contains(settings.flags);
        if offers_more {
            self.offers_more_since = Some(now);
        }
        let before = mem::replace(&mut self.settings, settings);
        let settings = &self.settings;
        self.slots.retain(|&(peer, lane), _| settings.has_place(peer, lane));
        self.weaker.retain(|peer, _| settings.members.contains_key(peer));
        self.clones.retain(|peer| settings.members.contains_key(&peer));
        self.warned.retain(|(_, peer, _)| settings.members.contains_key(peer));
        for slot in self.slots.values_mut() {
            slot.retune(settings, now, &mut jitter);
        }
        if !self.stopping {
            self.add_slots(now);
        }
        let mut gone: Vec<LinkId> = Vec::new();
        for (&id, link) in &mut self.links {
            link.keep_patience(&before, &self.settings, now);
            if let Some(leaving) = &mut link.leaving {
                leaving.set_retired(self.settings.retires(&link.peer).is_some(), now);
                continue;
            }
            link.retune(&before, &self.settings, now, &mut jitter);
            // Whoever dials makes another link first, if it has the same news; the other end has patience for that.
            let patience = match link.peer.side {
                Side::Dialer if link.renewing => self.settings.renew_max(),
                Side::Dialer => Duration::ZERO,
                Side::Acceptor => RETIRE_SPREAD,
            };
            if self.settings.lacks(&link.peer) == Flags::NONE {
                link.upgrade_at = None;
            } else if offers_more && link.may_be_renewed() {
                link.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
            }
            match self.settings.retires(&link.peer) {
                None => (link.retire_at, link.retired_since) = (None, None),
                Some(GoodbyeReason::KEY_RETIRED) => {
                    // Not put off by one more reload.
                    link.retire_at.get_or_insert_with(|| now + patience + jitter.within(RETIRE_SPREAD));
                    link.retired_since.get_or_insert(now);
                }
                Some(_) => gone.push(id),
            }
        }
        for id in gone {
            self.leave(id, GoodbyeReason::OPERATOR, now, &mut jitter);
        }
        self.lanes.begin_anew(&self.settings);
        self.count_all_lanes(now);
    }

    /// Ends all links with `shutdown`, dials no more and admits no more. Over once
    /// [`Mesh::is_finished`].
    pub fn shutdown(&mut self, now: Instant) {
        self.stopping = true;
        self.slots.clear();
        let up: Vec<LinkId> = self.up_links().map(|(id, _)| id).collect();
        for id in up {
            self.leave(id, GoodbyeReason::SHUTDOWN, now, &mut Jitter::new(0));
        }
        self.await_no_link(now, &mut Jitter::new(0));
    }

    /// Gives all links away as they are, without a goodbye: another process goes on with them. Dials
    /// no more and admits no more. Over once [`Mesh::is_finished`].
    ///
    /// Links that the settings would have made anew before long leave instead: the other process, which has the same
    /// ones, would refuse them. How many are given away.
    pub fn hand_over(&mut self, now: Instant) -> usize {
        self.stopping = true;
        self.slots.clear();
        let up: Vec<_> = self.up_links().map(|(id, link)| (id, self.settings.retires(&link.peer))).collect();
        let mut given = 0;
        for (id, retires) in up {
            if let Some(reason) = retires {
                // Whoever dials would keep a link of a retired key until it has another one, which this process can't give.
                let is_dialed = self.links.get(&id).is_some_and(|link| link.peer.side == Side::Acceptor);
                let reason = match reason {
                    GoodbyeReason::KEY_RETIRED if is_dialed => GoodbyeReason::SHUTDOWN,
                    reason => reason,
                };
                self.leave(id, reason, now, &mut Jitter::new(0));
                continue;
            }
            given += 1;
            self.actions.push_back(Action::HandOver { link: id });
            self.take_down(id, DownReason::HandedOver, now, &mut Jitter::new(0));
            self.forget(id, now);
        }
        // The other process looks at no frame before this one is done, and nobody answers meanwhile on the links that it has.
        if let Some(silence) = self.settings.hand_over_silence() {
            for leaving in self.links.values_mut().filter_map(|link| link.leaving.as_mut()) {
                leaving.until = leaving.until.min(now + silence);
            }
        }
        self.await_no_link(now, &mut Jitter::new(0));
        given
    }

    /// A link was taken over from another process, whose settings may have offered less: then another one is made in its
    /// place, as after a reload. So it is soon where links have a greatest age.
    pub fn taken_over(&mut self, link: LinkId, now: Instant, random: u64) {
        let (jitter, settings) = (&mut Jitter::new(random), &self.settings);
        let Some(state) = self.links.get_mut(&link) else { return };
        if settings.lacks(&state.peer) != Flags::NONE && state.may_be_renewed() {
            state.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        state.taken_over(settings, now, jitter);
    }

    /// Leaves a link that is up: what is queued goes out, then a goodbye, and what comes is delivered until the
    /// peer has said its last (C-3). Only then it is down; its place is free at once.
    fn leave(&mut self, id: LinkId, reason: GoodbyeReason, now: Instant, jitter: &mut Jitter) {
        // Nothing more comes of a link whose peer has said its last.
        let said = self.links.get(&id).and_then(|link| link.last_said);
        self.leave_for(id, reason, said.map(|(said, _)| DownReason::Left(said)), now, jitter);
    }

    /// The same, where nothing more is delivered: the link is down now, for the reason `down`, if there is one.
    fn leave_for(
        &mut self,
        id: LinkId,
        reason: GoodbyeReason,
        down: Option<DownReason>,
        now: Instant,
        jitter: &mut Jitter,
    ) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let at_last = match reason {
            GoodbyeReason::SUPERSEDED => DownReason::Superseded,
            _ => DownReason::Ended(reason),
        };
        let peer = link.peer.replica;
        if link.peer.version == Version::V1 {
            return self.lose(id, down.unwrap_or(at_last), now, jitter); // H-13: no goodbye
        }
        self.actions.push_back(Action::Goodbye { link: id, reason });
        match down {
            Some(down) => self.take_down(id, down, now, jitter),
            None => self.vacate(id, now, jitter),
        }
        if let Some(link) = self.links.get_mut(&id) {
            let leaving = link.leaving.insert(Leaving {
                until: now + self.settings.leave_max(),
                retired: None,
                said: reason,
                is_replaced: reason == GoodbyeReason::SUPERSEDED,
                down: down.is_none().then_some(at_last),
                has_left: false,
                is_over: false,
            });
            leaving.set_retired(self.settings.retires(&link.peer).is_some(), now);
        }
        if reason == GoodbyeReason::KEY_RETIRED {
            self.hurry_slot_of(id, now);
        }
        self.count_lanes(peer, now);
    }

    /// The peer has said its last, for this reason, on a link that is leaving: all of it was delivered.
    ///
    /// What is under way is answered on the next link if this one was renewed, and is given up by both ends if it is down:
    /// so they have to take it for the same. Whoever dials knows which it is, and its goodbye says so ([D-13]).
    ///
    /// [D-13]: crate::protocol#d-13
    fn has_left(&mut self, id: LinkId, reason: GoodbyeReason, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get(&id) else { return };
        let Some(leaving) = &link.leaving else { return };
        let (replica, lane, side) = (link.peer.replica, link.peer.lane, link.peer.side);
        let dialer_said = if side == Side::Dialer { leaving.said } else { reason };
        // A dialer has replaced it already where it says so.
        let may_come = !leaving.is_replaced && !self.stopping;
        match self.link(replica, lane) {
            _ if dialer_said != GoodbyeReason::SUPERSEDED => {
                self.take_down(id, DownReason::Left(reason), now, jitter);
            }
            Some(by) => self.renewed(id, by, now),
            None if may_come => {
                let until = now + self.settings.leave_max();
                if let Some(leaving) = self.links.get_mut(&id).and_then(|link| link.leaving.as_mut()) {
                    (leaving.has_left, leaving.until) = (true, until);
                }
            }
            None => self.take_down(id, DownReason::Left(reason), now, jitter),
        }
    }

    /// Something has moved on a link at this time, or is about to. One that is leaving has all of its time anew where
    /// another link has its place: that one waits for it, and shows that the peer is alive ([D-14]). Only the last such
    /// link of a place, so that nobody can make more and more of them.
    ///
    /// [D-14]: crate::protocol#d-14
    fn has_moved(&mut self, id: LinkId, at: Instant) {
        if self.stopping {
            return; // of all links, and soon: each look at the others would count
        }
        // Of many that leave at once, none of which has a successor, each look at the others would count.
        let is_replaced = |link: &LinkState| link.leaving.as_ref().is_some_and(|leaving| leaving.is_replaced);
        let Some(link) = self.links.get(&id).filter(|link| is_replaced(link)) else { return };
        let place = (link.peer.replica, link.peer.lane);
        let mut behind = self.links.range(id..).skip(1).map(|(_, link)| link);
        let is_last = !behind.any(|link| !link.is_up() && (link.peer.replica, link.peer.lane) == place);
        if !is_last || self.link(place.0, place.1).is_none() {
            return;
        }
        let until = at + self.settings.leave_max();
        if let Some(leaving) = self.links.get_mut(&id).and_then(|link| link.leaving.as_mut()) {
            let until = leaving.retired.map_or(until, |at_most| until.min(at_most));
            leaving.until = leaving.until.max(until);
        }
    }

    /// A link of `peer` is up. Whatever leaves on its lane has its successor.
    fn succeed(&mut self, next: LinkId, peer: &Peer, now: Instant) {
        let place = (peer.replica, peer.lane);
        let mut awaited = Vec::new();
        for (&id, link) in
            self.links.iter_mut().filter(|(_, link)| (link.peer.replica, link.peer.lane) == place)
        {
            if let Some(leaving) = &mut link.leaving {
                leaving.is_replaced = true;
                awaited.extend(leaving.awaits_next().then_some(id));
            }
        }
        for id in awaited {
            self.renewed(id, next, now);
        }
    }

    /// All of a link was delivered, and the link `by` has its place.
    fn renewed(&mut self, id: LinkId, by: LinkId, now: Instant) {
        let Some((peer, lane, _)) = self.tell_end(id, DownReason::Superseded) else { return };
        self.actions.push_back(Action::Renewed { link: id, peer, lane, by });
        self.forget_if_over(id, now);
    }

    /// The connection of a link has ended. Whether it stays known for the sake of the one that is to come.
    fn outlives_connection(&mut self, id: LinkId) -> bool {
        let leaving = self.links.get_mut(&id).and_then(|link| link.leaving.as_mut());
        let Some(leaving) = leaving.filter(|leaving| leaving.awaits_next()) else { return false };
        leaving.is_over = true;
        true
    }

    /// Nothing is awaited any more: no link will come.
    fn await_no_link(&mut self, now: Instant, jitter: &mut Jitter) {
        let links =
            self.links.iter().filter(|(_, link)| link.leaving.as_ref().is_some_and(Leaving::awaits_next));
        for id in links.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.take_down(id, DownReason::Superseded, now, jitter);
        }
    }

    /// Says that a link is down, once: for this reason, or for the one that it leaves for.
    fn take_down(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        let Some((peer, lane, reason)) = self.tell_end(id, reason) else { return };
        self.actions.push_back(Action::Down { link: id, peer, lane, reason });
        self.vacate(id, now, jitter);
        self.forget_if_over(id, now);
    }

    /// The peer is at fault on a link that is leaving, which is down for that. Our goodbye was said, and is the last.
    fn fail_leaving(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        if let Some(leaving) = self.links.get_mut(&id).and_then(|link| link.leaving.as_mut()) {
            leaving.down = leaving.down.map(|_| reason);
        }
        self.take_down(id, reason, now, jitter);
    }

    /// What is to be said of the end of a link, unless that was: where it was, and why.
    fn tell_end(&mut self, id: LinkId, reason: DownReason) -> Option<(ReplicaId, u16, DownReason)> {
        let link = self.links.get_mut(&id)?;
        let reason = match &mut link.leaving {
            None => reason,
            Some(leaving) => leaving.down.take()?,
        };
        Some((link.peer.replica, link.peer.lane, reason))
    }

    fn forget_if_over(&mut self, id: LinkId, now: Instant) {
        let leaving = self.links.get(&id).and_then(|link| link.leaving.as_ref());
        if leaving.is_some_and(|leaving| leaving.is_over) {
            self.forget(id, now);
        }
    }

    fn up_links(&self) -> impl Iterator<Item = (LinkId, &LinkState)> {
        self.links.iter().filter(|(_, link)| link.is_up()).map(|(&id, link)| (id, link))
    }

    /// A slot for every link that is to be dialed and has none yet.
    fn add_slots(&mut self, now: Instant) {
        let settings = &self.settings;
        for &peer in settings.members.keys().filter(|&&peer| peer > self.local) {
            // H-1: the lower id dials.
            for lane in 0..settings.lanes {
                self.slots.entry((peer, lane)).or_insert_with(|| Slot::new(settings, now));
            }
        }
    }

    fn handle_link_timeout(&mut self, id: LinkId, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if !link.is_up() {
            let is_over = link.leaving.as_ref().is_some_and(|leaving| leaving.is_over);
            match link.due(&self.settings).filter(|&due| due <= now) {
                Some(_) if is_over => self.take_down(id, DownReason::Lost(Loss::Ended), now, jitter),
                Some(_) => self.lose(id, DownReason::Lost(Loss::Ended), now, jitter),
                None => {}
            }
            return;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let until = link.last_said.map(|(_, until)| until);
        if is_due(link.retire_at) && link.may_be_renewed() {
            link.retire_at = Some(now + self.settings.renew_max()); // if it comes to nothing
            self.renew(id, now);
        } else if is_due(link.retire_at) || is_due(until) {
            let said = link.last_said.map_or(GoodbyeReason::KEY_RETIRED, |(said, _)| said);
            self.leave(id, said, now, jitter);
        } else if is_due(link.renew_at) || is_due(link.upgrade_at) {
            (link.renew_at, link.upgrade_at) = (None, None);
            // That one has as much time as any that takes the place of a retired one.
            link.retire_at = link.retire_at.map(|at| at.max(now + self.settings.renew_max()));
            self.renew(id, now);
        } else if link.silent_at(&self.settings).is_some_and(|at| at <= now) {
            let silence = link.silence(now);
            self.lose(id, DownReason::Lost(Loss::Silent(silence)), now, jitter);
        } else if link.take_ping(&self.settings, now) {
            self.actions.push_back(Action::Ping { link: id });
        }
    }

    /// Warns of something that goes on until somebody does something about it: once, and then now and then.
    fn warn(&mut self, warning: MeshWarning, now: Instant) {
        let command = match warning {
            MeshWarning::Denied { command, .. } => Some(command.0),
            _ => None,
        };
        let what = (warning.kind(), warning.peer(), command);
        if self.warned.is_due(what, now) {
            self.actions.push_back(Action::Warn(warning));
        }
    }

    /// Links of a peer have come or gone: whether it has as many as there are lanes.
    fn count_lanes(&mut self, peer: ReplicaId, now: Instant) {
        // H-1: of whom we dial ourselves it shows in what the dialing comes to.
        if peer >= self.local || self.stopping || !self.settings.members.contains_key(&peer) {
            return self.lanes.forget(peer);
        }
        let its = || self.up_links().filter(|(_, link)| link.peer.replica == peer);
        let up = if its().any(|(_, link)| link.peer.version == Version::V1) {
            self.settings.lanes // H-13: it has one, and no more are to come
        } else {
            u16::try_from(its().count()).unwrap_or(u16::MAX)
        };
        self.lanes.changed(peer, up, &self.settings, now);
    }

    fn count_all_lanes(&mut self, now: Instant) {
        for peer in self.settings.members.keys().copied().collect::<Vec<_>>() {
            self.count_lanes(peer, now);
        }
    }

    /// Has another link made beside this one, which it then takes the place of. Until then this one is up.
    fn renew(&mut self, id: LinkId, now: Instant) -> bool {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.may_be_renewed()) else { return false };
        let slot = self.slots.get_mut(&(link.peer.replica, link.peer.lane));
        link.renewing = slot.is_some_and(|slot| slot.is_up(id) && slot.renew(now));
        link.renewing
    }

    /// Closes a link, and forgets it.
    fn lose(&mut self, id: LinkId, reason: DownReason, now: Instant, jitter: &mut Jitter) {
        self.actions.push_back(Action::Close { link: id });
        self.take_down(id, reason, now, jitter);
        self.forget(id, now);
    }

    /// A link is over.
    fn forget(&mut self, id: LinkId, now: Instant) {
        if let Some(link) = self.links.remove(&id) {
            self.count_lanes(link.peer.replica, now);
        }
    }

    /// The link's place is free, and is to be dialed anew if that is ours to do.
    fn vacate(&mut self, id: LinkId, now: Instant, jitter: &mut Jitter) {
        let Some(link) = self.links.get(&id).filter(|link| link.is_up()) else { return };
        let slot = self.slots.get_mut(&(link.peer.replica, link.peer.lane));
        if let Some(slot) = slot.filter(|slot| slot.is_up(id)) {
            if link.up_for(&self.settings, now) >= self.settings.stay_up_min() {
                slot.stayed_up();
            }
            slot.back_off(now, jitter);
        }
    }

    /// The link that has just gone may be made anew at once.
    fn hurry_slot_of(&mut self, id: LinkId, now: Instant) {
        let Some(link) = self.links.get(&id) else { return };
        if let Some(slot) = self.slots.get_mut(&(link.peer.replica, link.peer.lane)) {
            slot.hurry(now);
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

fn proves_nothing(peer: &Peer) -> bool {
    peer.authentication == Authentication::Disabled
}

fn is_proved_link_of(link: &LinkState, peer: &Peer) -> bool {
    link.peer.replica == peer.replica && !proves_nothing(&link.peer)
}

/// Whether `link` is the same replica's, but another process's.
fn is_other_process(link: &LinkState, peer: &Peer) -> bool {
    let incarnation = |peer: &Peer| match peer.authentication {
        Authentication::PreSharedKey(_) if peer.incarnation != 0 => Some(peer.incarnation),
        _ => None,
    };
    let known = incarnation(&link.peer).zip(incarnation(peer));
    link.peer.replica == peer.replica && known.is_some_and(|(old, new)| old != new)
}
