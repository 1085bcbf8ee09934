//! What shard 0 does besides: it lets connections in, dials, and decides which links there are.
//!
//! The decisions are the [gate](crate::gate)'s and the [mesh](crate::mesh)'s; this is the part that
//! carries them out.

mod acting;
mod diagnostics;
mod handing_over;
mod handshakes;
mod listener;
pub(super) mod resolver;
mod scheduled;
mod turns;
mod visiting;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use replink_frame::Status;
use replink_handshake::{Authenticated, Authentication, Peer};

use super::Placement;
use super::collector::Collector;
use super::event::{Event, RejectedBy, Warning};
use super::lane::PeerLane;
use super::link::{Ending, OpenLink, SharedLink};
use super::liveness::AckMonitor;
use super::mailbox::{ControlCommand, LinkReport, Resolution, ShardCommand};
use super::settings::Settings;
use super::shared::Shared;
use super::stats::Tally;
use crate::driver::{Completion, Driver, Socket, Token};
use crate::exchange::{AcceptFailure, DialFailure};
use crate::gate::Terms;
use crate::mesh::{DownReason, LinkId, Loss, Mesh, Verdict};
use crate::unanswered::Unanswered;
use diagnostics::{Diagnostics, Origin};
use handshakes::{Connection, Handshakes, Outcome, PendingReject};
use listener::Listener;
use resolver::{AddressBook, Resolver};
use scheduled::ScheduledMesh;
use turns::Turns;
use visiting::Visitor;

/// The `retry_after_ms` sent to a replica that has too many links or probes.
const BUSY_RETRY_MS: u32 = 250;

pub(in crate::node) struct Control<D: Driver> {
    shared: Arc<Shared<D::Socket>>,
    settings: Arc<Settings>,
    addresses: AddressBook,
    placement: Placement,

    mesh: ScheduledMesh,
    listener: Listener<D>,
    diagnostics: Diagnostics,
    handshakes: Handshakes<D::Socket>,

    /// The link that has just proved its peer, until the mesh has said that it is up.
    arrived: Option<Arrived<D::Socket>>,
    /// Links that another process had, and that are to come up here with the first turn; none after it.
    taken: Option<Vec<OpenLink<D::Socket>>>,
    /// Where the links are to go, and how long they wait at most for those that peers take for made.
    yielding: Option<(Arc<Collector<D::Socket>>, Instant)>,
    /// Where the links go that are handed over, once they are.
    handing_over: Option<Arc<Collector<D::Socket>>>,
    /// All links that are not both down and over.
    links: BTreeMap<LinkId, Known<D::Socket>>,
    turns: Turns,
    /// Ends of links that have yet to have their turn.
    held_ends: BTreeMap<LinkId, HeldEnd<D::Socket>>,
    visitors: BTreeMap<LinkId, Visitor<D::Socket>>,

    acks: AckMonitor,

    stopping: bool,
    stopped: bool,
}

/// What is to be told of a link once its turn has come.
type HeldEnd<S> = (Arc<SharedLink<S>>, Ending);

/// A link that the mesh has said is up.
struct Known<S> {
    shared: Arc<SharedLink<S>>,
    standing: Standing,
    /// What of it is in the counts of links that are no longer up.
    tally: Tally,
    unanswered: Unanswered,
}

impl<S: Socket> Known<S> {
    /// Nobody sends on it any more.
    fn retire(&mut self, node: &Shared<S>) {
        node.counters.retire(&self.shared, &mut self.tally, || node.routes.remove(&self.shared));
    }

    /// Whether something waits to be written, and the peer's machine has not owed an answer for `silence_max`.
    fn still_sends(&self, silence_max: Duration) -> bool {
        let owes = || self.shared.socket().unacknowledged_for();
        !self.shared.outbound.is_empty() && owes().is_none_or(|owed| owed < silence_max)
    }
}

/// How far a link is on its way from up to gone. One that is both down and over is forgotten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Up,
    /// The mesh has said that it is down, and its connection has yet to end. Where that was in peace, what waits still goes
    /// out, and the embedder learns what did not.
    Down {
        in_peace: bool,
    },
    /// Its connection has ended, and the mesh has yet to say that it is down.
    Over,
}

struct Arrived<S> {
    link: LinkId,
    open: OpenLink<S>,
}

impl<D: Driver> Control<D> {
    pub(super) fn new(
        shared: Arc<Shared<D::Socket>>,
        placement: Placement,
        resolver: Resolver,
        listener: D::Listener,
        taken: Vec<OpenLink<D::Socket>>,
        driver: &mut D,
    ) -> std::io::Result<Self> {
        let listener = Listener::new(listener, driver)?;
        let settings = shared.settings();
        let mailboxes = Arc::clone(&shared.mailboxes);
        let mut addresses = AddressBook::new(resolver, move |resolution| {
            mailboxes.send_to_control(ControlCommand::Resolved(Box::new(resolution)));
        });
        addresses.configure(&settings.config, shared.replica);
        let handshakes = Handshakes::new(Terms::from(&settings.config.auth), addresses.peer_ips());
        let mesh = Mesh::new(shared.replica, settings.mesh.clone(), driver.now());
        let mesh = ScheduledMesh::new(mesh);
        Ok(Self {
            diagnostics: Diagnostics::new(shared.replica, Arc::clone(&shared.counters)),
            shared,
            settings,
            addresses,
            placement,
            mesh,
            listener,

            handshakes,

            arrived: None,
            taken: Some(taken),
            yielding: None,
            handing_over: None,
            links: BTreeMap::new(),
            turns: Turns::default(),
            held_ends: BTreeMap::new(),
            visitors: BTreeMap::new(),

            acks: AckMonitor::default(),

            stopping: false,
            stopped: false,
        })
    }

    pub(super) fn handle_command(&mut self, command: ControlCommand<D::Socket>, driver: &mut D) {
        match command {
            ControlCommand::Report { link, report } => self.report(link, report, driver),
            ControlCommand::Reload(settings) => self.reload(settings, driver),
            ControlCommand::Resolved(resolution) => self.handle_resolution(*resolution, driver),
            ControlCommand::Shutdown => self.shutdown(driver),
            ControlCommand::HandOff(collector) => self.hand_over(collector, driver),
        }
    }

    /// A shard says what happened on a link.
    pub(super) fn report(&mut self, link: LinkId, report: LinkReport, driver: &mut D) {
        let (now, random) = (driver.now(), driver.random());
        match report {
            LinkReport::Pong => {
                let Some(known) = self.links.get(&link) else { return };
                // In this order: a ping is known before its answer can be there.
                let echo = known.shared.activity.take_pong();
                for (counter, sent) in known.shared.take_pings() {
                    self.mesh.pinged(link, counter, sent);
                }
                self.mesh.pong(link, echo, now);
                if let Some(round_trip) = self.mesh.round_trip(link) {
                    known.shared.set_round_trip(round_trip);
                    self.shared.counters.round_trips.count(round_trip.last);
                }
            }
            LinkReport::PartialFrame => self.mesh.arriving(link, true, now),
            LinkReport::Goodbye(reason) => {
                self.answer_visitor(link, reason);
                self.mesh.goodbye(link, reason, now, random);
            }
            LinkReport::PeerFault(reason) => {
                self.hear_all(now);
                if let Some(owed) = reason.owed() {
                    self.answer_visitor(link, owed);
                }
                self.mesh.at_fault(link, reason, now, random);
            }
            LinkReport::DownSeen => self.quiet(link),
            LinkReport::Disconnected(reason) => {
                if let DownReason::Rejected(reject) = reason {
                    if let Some(known) = self.links.get(&link) {
                        self.diagnostics.rejected_late(
                            known.shared.peer().into(),
                            known.shared.address,
                            reject,
                            self.settings.mesh.flags,
                            now,
                        );
                    } // H-9
                }
                self.hear(link, now);
                self.mesh.closed(link, reason, now, random);
                self.over(link);
                self.visitors.remove(&link);
            }
        }
    }

    /// Everything that is due, and everything that follows from it. What is ready has been
    /// reported before.
    pub(super) fn turn(&mut self, driver: &mut D) {
        self.bring_in_taken(driver);
        self.listener.arm(driver);
        let now = driver.now();
        while let Some(outcome) = self.handshakes.handle_timeout(now, &self.settings.endpoint, driver) {
            self.handle_outcome(outcome, driver);
        }
        self.expire_visitors(now);
        if self.mesh.next_timeout().is_some_and(|due| due <= now) {
            self.hear_all(now);
            self.excuse_busy_shards(now);
            self.mesh.handle_timeout(now, driver.random());
        }
        self.yield_links(driver);
        self.end_vanished(driver);
        let unauthenticated = || {
            self.links
                .values()
                .filter(|known| {
                    known.standing == Standing::Up
                        && known.shared.peer().authentication == Authentication::Disabled
                })
                .count()
        };
        self.diagnostics.remind_of_migration(self.settings.mesh.migrating, unauthenticated, now);
        self.act(driver);
        self.diagnostics.report_suppressed(now);
        self.publish_pending();
        let handed_over = self.handing_over.as_ref().is_none_or(|collector| collector.is_over());
        // An end waits for its turn until the embedder knows of the link before; of a shard that is gone nobody says that.
        let told = self.held_ends.is_empty() || self.shared.lost().is_some();
        if self.stopping && self.mesh.is_finished() && handed_over && told && !self.stopped {
            self.stop(driver);
        }
        self.mesh.settle();
    }

    /// When there is something due.
    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        if self.stopped {
            return None;
        }
        let accept = self.listener.next_timeout();
        let handshakes = self.handshakes.next_timeout();
        let visitors = self.next_visitor_timeout();
        let due = [
            accept,
            handshakes,
            visitors,
            self.acks.next_timeout(),
            self.diagnostics.next_timeout(),
            self.mesh.next_timeout(),
        ];
        let yielding = self.yielding.as_ref().map(|(_, until)| *until);
        // Nothing is accepted before the first turn, so nothing would bring it about.
        let first = self.taken.is_some().then_some(now);
        due.into_iter().flatten().chain(yielding).chain(first).min()
    }

    /// What the links' owners have seen.
    fn hear_all(&mut self, now: Instant) {
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            self.hear(link, now);
        }
    }

    /// What the owner of a link has seen.
    fn hear(&mut self, link: LinkId, now: Instant) {
        let Some(known) = self.links.get(&link) else { return };
        let activity = &known.shared.activity;
        self.mesh.heard(link, self.shared.instant(activity.last_heard(self.shared.nanos(now))));
        if self.mesh.is_leaving(link) && known.still_sends(self.mesh.settings().leave_max()) {
            self.mesh.sending(link, now);
        }
        if self.mesh.settings().heartbeat_interval.is_zero() {
            self.mesh.arriving(link, activity.poll_partial_frame(), now);
        }
    }

    /// What a shard has not looked at, because its embedder is at work, is not silence (C-1). It is woken: one that had
    /// nothing to do, and whose embedder waits elsewhere, looks then, and has no excuse any more after the time that this
    /// puts it off. The same goes for a link that a shard has only just got from another one.
    fn excuse_busy_shards(&mut self, now: Instant) {
        let nanos = self.shared.nanos(now);
        for (&id, known) in &self.links {
            let owner = known.shared.shard();
            let silence =
                known.shared.activity.assess_silence(&self.shared.clocks, owner, self.mesh.settings(), nanos);
            if silence.wake_owner {
                self.shared.mailboxes.wake(owner);
            }
            self.mesh.heard(id, self.shared.instant(silence.since));
        }
    }

    fn end_vanished(&mut self, driver: &mut D) {
        let (now, settings) = (driver.now(), self.mesh.settings());
        let watched = self
            .links
            .iter_mut()
            .filter(|(_, known)| known.standing == Standing::Up && !settings.pings(known.shared.peer()));
        let watched = watched.map(|(&id, known)| (id, known.shared.socket(), &mut known.unanswered));
        for link in self.acks.poll_vanished(watched, now) {
            self.close(link);
            self.mesh.closed(link, DownReason::Lost(Loss::of(io::ErrorKind::TimedOut)), now, driver.random());
        }
    }

    /// Here is a link that has proved its peer; the mesh says whether it comes up.
    fn bring_in(&mut self, token: Token, open: OpenLink<D::Socket>, address: SocketAddr, driver: &mut D) {
        let link = LinkId(token.0);
        let peer = *open.peer();
        self.arrived = Some(Arrived { link, open });
        self.mesh.established(link, &peer, address, driver.now(), driver.random());
        self.act(driver);
        self.arrived = None;
    }

    /// Links that another process had go on here.
    fn bring_in_taken(&mut self, driver: &mut D) {
        let Some(links) = self.taken.take() else { return };
        self.addresses.look_up_all(driver.now()); // the first turn
        for open in links {
            let token = self.handshakes.next_token();
            let address = open.socket.peer_address();
            self.bring_in(token, open, address, driver);
            self.mesh.taken_over(LinkId(token.0), driver.now(), driver.random());
        }
        // The configuration may have changed with the process.
        self.renew_links_to_stale_addresses(driver);
    }

    /// Returns the next event for shard 0's embedder.
    pub(super) fn poll_event(&mut self) -> Option<Event<'static>> {
        self.diagnostics.poll_event()
    }

    /// Classifies an unauthenticated client by its address.
    fn origin(&self, address: SocketAddr) -> Origin {
        let ip = address.ip();
        if self.handshakes.is_peer_ip(ip) { Origin::Roster(ip) } else { Origin::Unknown(ip) }
    }

    /// Classifies a client that failed to get in, and resolves missing peers again if its address is unknown.
    ///
    /// It may be a replica that has moved. Once its address is known, the gate reserves a slot for it, and a
    /// version 1 dialer is answered with the next key (K-2).
    fn note_failure_from(&mut self, address: SocketAddr, now: Instant) -> Origin {
        let origin = self.origin(address);
        if let Origin::Unknown(_) = origin {
            self.addresses.look_up_missing(|peer| self.mesh.link(peer, 0).is_none(), now);
        }
        origin
    }

    fn tell_of_rest(&mut self, link: &SharedLink<D::Socket>) {
        let (PeerLane { peer, lane }, frames) = (link.peer().into(), link.outbound.undelivered());
        if frames > 0 {
            self.diagnostics.warn(Warning::Undelivered { peer, lane, link: link.id(), frames });
        }
    }
    fn dial_failed(
        &mut self,
        target: PeerLane,
        address: Option<SocketAddr>,
        failure: &DialFailure,
        driver: &mut D,
    ) {
        let (now, timeout) = (driver.now(), self.settings.config.auth.handshake_timeout);
        // This happens at every start and is no failure: the result of the lookup triggers the next dial.
        let awaits_lookup = matches!(failure, DialFailure::NoAddress)
            && self.addresses.is_resolving(target.peer, timeout, now);
        if !awaits_lookup {
            self.diagnostics.dial_failed(target, address, failure, self.settings.mesh.flags, now);
        }
        self.addresses.look_up(target.peer, now);
        let error = if let DialFailure::Handshake(error) = failure { Some(error) } else { None };
        self.mesh.dial_failed(target.peer, target.lane, error, now, driver.random());
    }

    /// Handles a driver completion that belongs to the listener or to a handshake.
    pub(super) fn handle_completion(&mut self, completion: Completion<D::Socket>, driver: &mut D) {
        let (handshakes, endpoint) = (&mut self.handshakes, &self.settings.endpoint);
        let outcome = match completion {
            Completion::Accepted { result, .. } => self.accept(result, driver),
            Completion::Connected { token, result } => {
                handshakes.handle_connected(token, result, endpoint, driver)
            }
            Completion::Received { token, memory, result } => {
                handshakes.handle_received(token, memory, result, endpoint, driver)
            }
            Completion::Sent { token, result, .. } => handshakes.handle_sent(token, result, endpoint, driver),
        };
        if let Some(outcome) = outcome {
            self.handle_outcome(outcome, driver);
        }
    }

    /// Handles the result of an `accept`.
    fn accept(
        &mut self,
        result: io::Result<(D::Socket, SocketAddr)>,
        driver: &mut D,
    ) -> Option<Outcome<D::Socket>> {
        let now = driver.now();
        let (socket, address) = match result {
            Ok(connection) => connection,
            Err(error) => {
                let paused = self.listener.handle_error(&error, driver);
                self.diagnostics.accept_error(&error, paused, now);
                return None;
            }
        };
        self.listener.handle_success();
        self.shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
        let slot = match self.handshakes.reserve(address, now) {
            Ok(slot) => slot,
            Err(refused) => {
                let origin = self.note_failure_from(address, now);
                self.diagnostics.closed_unread(origin, address, refused, now);
                return None;
            }
        };
        self.handshakes.accept(socket, address, slot, &self.settings.endpoint, driver).unwrap_or_else(
            |error| {
                self.diagnostics.register_failed(self.origin(address), address, &error, now);
                None
            },
        )
    }

    fn dial(&mut self, target: PeerLane, driver: &mut D) {
        // The mesh may have queued this dial just before a hand-off. The peer would let the new link
        // supersede the one that the successor has.
        if self.stopping {
            return;
        }
        let addresses = self.addresses.addresses(target.peer).to_vec();
        let timeout = self.settings.config.auth.handshake_timeout;
        if let Some(outcome) =
            self.handshakes.dial(target, addresses, timeout, &self.settings.endpoint, driver)
        {
            self.handle_outcome(outcome, driver);
        }
    }

    /// Acts on a finished handshake.
    fn handle_outcome(&mut self, outcome: Outcome<D::Socket>, driver: &mut D) {
        let now = driver.now();
        match outcome {
            Outcome::Dialed(link, connection) => self.establish(link, connection, driver),
            Outcome::DialFailed { target, address, failure } => {
                self.dial_failed(target, address, &failure, driver)
            }
            Outcome::Verified(candidate) => match self.judge(candidate.peer(), &candidate.connection, now) {
                Verdict::Refuse { status, retry_after_ms } => {
                    let origin = Origin::Replica(candidate.peer().replica);
                    self.reject(candidate.reject(status, retry_after_ms, now), origin, driver);
                }
                Verdict::Probe => {
                    let (link, connection) = self.handshakes.admit(candidate, now);
                    self.welcome(connection.token, link, connection.address, driver);
                }
                Verdict::Admit | Verdict::Supersede { .. } => {
                    let (link, connection) = self.handshakes.admit(candidate, now);
                    self.establish(link, connection, driver);
                }
            },
            Outcome::Unauthenticated(link, connection) => match self.judge(link.peer(), &connection, now) {
                // Without a handshake there is no late reject, so the connection is simply closed.
                Verdict::Refuse { status, .. } => {
                    let (address, peer) = (connection.address, link.peer().replica);
                    let origin = self.note_failure_from(address, now);
                    self.diagnostics.refused_unauthenticated(origin, address, peer, status, now);
                }
                _ => self.establish(link, connection, driver),
            },
            Outcome::Rejected(reject) => {
                let origin = self.note_failure_from(reject.connection.address, now);
                self.reject(reject, origin, driver);
            }
            Outcome::AcceptFailed { address, failure } => {
                let origin = match &failure {
                    AcceptFailure::Stream(error) if diagnostics::is_port_check(error) => self.origin(address),
                    _ => self.note_failure_from(address, now),
                };
                self.diagnostics.accept_failed(origin, address, failure, self.settings.mesh.flags, now);
            }
        }
    }

    /// Returns the mesh's verdict on an incoming peer, or "busy" if the link table has no capacity for it.
    fn judge(&mut self, peer: &Peer, connection: &Connection, now: Instant) -> Verdict {
        let verdict = self.mesh.judge(peer, connection.address, connection.began, now);
        let fits = match verdict {
            Verdict::Probe => !self.has_no_room_for_probe_of(peer.replica),
            Verdict::Admit | Verdict::Supersede { .. } => self.turns.has_room(peer.replica, peer.lane),
            Verdict::Refuse { .. } => true,
        };
        if fits { verdict } else { Verdict::Refuse { status: Status::BUSY, retry_after_ms: BUSY_RETRY_MS } }
    }

    fn reject(&mut self, reject: PendingReject<D::Socket>, origin: Origin, driver: &mut D) {
        self.diagnostics.rejected(origin, reject.connection.address, reject.rejection(), driver.now());
        self.handshakes.send_reject(reject, &self.settings.endpoint, driver);
    }

    /// Turns a successful handshake into a link.
    fn establish(&mut self, link: Authenticated<D::Socket>, connection: Connection, driver: &mut D) {
        let Connection { token, address, began, registration } = connection;
        // The owner registers the socket again, and a poller shared by all shards rejects duplicates.
        if let Some(registration) = registration {
            driver.release(registration);
        }
        self.shared.counters.count_handshake(Status::OK, RejectedBy::Us);
        self.shared.counters.handshake_times.count(driver.now().saturating_duration_since(began));
        let open = OpenLink::new(link, self.settings.endpoint.outbound_limits());
        self.bring_in(token, open, address, driver);
    }

    fn handle_resolution(&mut self, resolution: Resolution, driver: &mut D) {
        let (peer, now) = (resolution.peer, driver.now());
        if self.addresses.handle_resolution(resolution, now) {
            self.apply_address_change(driver);
            self.renew_links_to_stale_addresses(driver);
            self.mesh.peer_is_back(peer, now);
        }
    }

    /// Updates the gate, and restarts dials to addresses that are gone rather than let them time out.
    fn apply_address_change(&mut self, driver: &mut D) {
        self.handshakes.set_peer_ips(self.addresses.peer_ips());
        let is_stale = |target: PeerLane, address: Option<SocketAddr>| {
            address.is_some_and(|address| !self.addresses.addresses(target.peer).contains(&address))
        };
        for PeerLane { peer, lane } in self.handshakes.cancel_dials(is_stale) {
            self.mesh.dial_failed(peer, lane, None, driver.now(), driver.random());
        }
    }

    /// Has the mesh renew the links that lead to an address that their peer no longer has.
    ///
    /// If the old process still answers there, the mesh reports two processes for that replica.
    fn renew_links_to_stale_addresses(&mut self, driver: &mut D) {
        for (peer, addresses) in self.addresses.iter() {
            self.mesh.is_now_at(peer, addresses, driver.now(), driver.random());
        }
    }

    /// Updates the statistics' count of connections that have not authenticated.
    fn publish_pending(&self) {
        self.shared.counters.pending.store(self.handshakes.pending(), Ordering::Relaxed);
    }

    /// Puts a new configuration in force.
    pub(super) fn reload(&mut self, settings: Arc<Settings>, driver: &mut D) {
        let terms = Terms::from(&settings.config.auth);
        // Only what has changed: another key, for instance, is no reason to forget who is proven.
        if terms != Terms::from(&self.settings.config.auth) || settings.mesh.keys != self.settings.mesh.keys {
            self.handshakes.set_terms(terms);
        }
        if self.addresses.configure(&settings.config, self.shared.replica) {
            self.apply_address_change(driver);
        }
        self.addresses.look_up_all(driver.now());
        self.mesh.reconfigure(settings.mesh.clone(), driver.now(), driver.random());
        self.renew_links_to_stale_addresses(driver);
        self.hear_all(driver.now()); // what is arriving may matter now (C-2)
        for known in self.links.values().filter(|known| known.standing == Standing::Up) {
            if !settings.mesh.pings(known.shared.peer()) {
                self.acks.watch(known.shared.socket(), driver.now());
            }
        }
        self.handshakes.cancel_dials(|target, _| !settings.mesh.has_place(target.peer, target.lane));
        let changed = self.settings.config.changed(&settings.config);
        self.shared.set_settings(&settings);
        self.diagnostics.reloaded(changed, |target| settings.mesh.has_place(target.peer, target.lane));
        self.settings = settings;
        self.act(driver);
    }

    /// Ends all links with a goodbye; what still comes in is told to come back later.
    pub(super) fn shutdown(&mut self, driver: &mut D) {
        self.stopping = true;
        // H-12: who has no key is told nothing before its link is up, and would lose one each time that it comes back.
        let auth = &self.settings.config.auth;
        if auth.migrating || !auth.enabled {
            self.close_listener(driver);
        }
        self.handshakes.drain();
        self.mesh.shutdown(driver.now());
        self.handshakes.cancel_dials(|_, _| true);
        self.act(driver);
        self.yield_nothing(); // whoever waits for links takes those for late that have not said goodbye
    }

    fn stop(&mut self, driver: &mut D) {
        self.stopped = true;
        self.close_listener(driver);
        self.handshakes.cancel_all();
        self.publish_pending();
        self.shared.set_stopped();
        self.tell_held_ends();
        for shard in 0..self.shared.mailboxes.shard_count() {
            self.tell(shard, ShardCommand::Stop);
        }
        tracing::info!(replica = %self.shared.replica, "stopped");
    }

    fn close_listener(&mut self, driver: &mut D) {
        self.listener.close(driver);
        self.shared.close_listener();
    }

    /// Tells a shard something, behind all that it was told before: this one too, through its inbox,
    /// for a link that another shard gives it comes through there as well.
    fn tell(&self, shard: usize, message: ShardCommand<D::Socket>) {
        self.shared.mailboxes.send(shard, message);
    }

    fn handshake_timeout(&self) -> Duration {
        self.settings.config.auth.handshake_timeout
    }
}
