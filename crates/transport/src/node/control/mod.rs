//! What shard 0 does besides: it lets connections in, dials, and decides which links there are.
//!
//! The decisions are the [gate](crate::gate)'s and the [mesh](crate::mesh)'s; this is the part that
//! carries them out.

mod accepting;
mod acting;
mod dialing;
mod driving;
mod handing_over;
mod handshakes;
mod listener;
mod refusals;
pub(super) mod resolver;
mod scheduled;
mod telling;
mod turns;
mod unauthenticated;
mod unreachable;
mod visiting;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use replink_frame::{ReplicaId, Status};
use replink_handshake::Authenticated;

use super::Placement;
use super::collector::Collector;
use super::event::{Event, RejectedBy, Reloaded, Warning};
use super::link::{Ending, OpenLink, SharedLink};
use super::liveness::AckMonitor;
use super::mailbox::{ControlCommand, LinkReport, Resolution, ShardCommand};
use super::settings::Settings;
use super::shared::Shared;
use super::stats::Tally;
use crate::driver::{Driver, Registration, Socket, Token};
use crate::exchange::VersionOneKeys;
use crate::gate::{Gate, Terms};
use crate::mesh::{DownReason, LinkId, Loss, Mesh, Warned};
use crate::unanswered::Unanswered;
use handshakes::{Handshakes, Stage};
use listener::Listener;
use refusals::Refusals;
use resolver::{AddressBook, Resolver};
use scheduled::ScheduledMesh;
use turns::Turns;
use unauthenticated::Migration;
use unreachable::Troubles;
use visiting::Visitor;

pub(in crate::node) struct Control<D: Driver> {
    shared: Arc<Shared<D::Socket>>,
    settings: Arc<Settings>,
    addresses: AddressBook,
    placement: Placement,
    gate: Gate,
    mesh: ScheduledMesh,
    listener: Listener<D>,
    /// Which errors of accepting were told of: there may be many in a second, and the metrics count all.
    accept_warned: Warned<Option<i32>>,
    handshakes: Handshakes<D::Socket>,
    /// With which keys dialers of version 1 are answered (K-2).
    version_one_keys: Arc<VersionOneKeys>,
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
    refusals: Refusals,
    troubles: Troubles,

    acks: AckMonitor,
    /// When it was said last that this node migrates.
    migration: Migration,
    next_token: u64,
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

/// What control needs of its shard.
pub(in crate::node) struct Turn<'a, D: Driver> {
    pub(super) driver: &'a mut D,
    /// What shard 0 tells its embedder.
    pub(super) events: &'a mut VecDeque<Event<'static>>,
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
        let gate = Gate::new(Terms::from(&settings.config.auth), addresses.peer_ips());
        let mesh = Mesh::new(shared.replica, settings.mesh.clone(), driver.now());
        let mesh = ScheduledMesh::new(mesh);
        Ok(Self {
            shared,
            settings,
            addresses,
            placement,
            gate,
            mesh,
            listener,
            accept_warned: Warned::default(),
            handshakes: Handshakes::new(),
            version_one_keys: Arc::default(),
            arrived: None,
            taken: Some(taken),
            yielding: None,
            handing_over: None,
            links: BTreeMap::new(),
            turns: Turns::default(),
            held_ends: BTreeMap::new(),
            visitors: BTreeMap::new(),
            refusals: Refusals::default(),
            troubles: Troubles::default(),

            acks: AckMonitor::default(),
            migration: Migration::default(),
            next_token: 1,
            stopping: false,
            stopped: false,
        })
    }

    fn new_token(&mut self) -> Token {
        let token = Token(self.next_token);
        self.next_token += 1;
        token
    }

    pub(super) fn handle_command(&mut self, command: ControlCommand<D::Socket>, turn: &mut Turn<'_, D>) {
        match command {
            ControlCommand::Report { link, report } => self.report(link, report, turn),
            ControlCommand::Reload(settings) => self.reload(settings, turn),
            ControlCommand::Resolved(resolution) => self.handle_resolution(*resolution, turn),
            ControlCommand::Shutdown => self.shutdown(turn),
            ControlCommand::HandOff(collector) => self.hand_over(collector, turn),
        }
    }

    /// A shard says what happened on a link.
    pub(super) fn report(&mut self, link: LinkId, report: LinkReport, turn: &mut Turn<'_, D>) {
        let (now, random) = (turn.driver.now(), turn.driver.random());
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
                    self.rejected_late(link, reject, turn); // H-9
                }
                self.hear(link, now);
                self.mesh.closed(link, reason, now, random);
                self.over(link, turn);
                self.visitors.remove(&link);
            }
        }
    }

    /// Everything that is due, and everything that follows from it. What is ready has been
    /// reported before.
    pub(super) fn turn(&mut self, turn: &mut Turn<'_, D>) {
        self.bring_in_taken(turn);
        self.listener.arm(turn.driver);
        let now = turn.driver.now();
        self.expire(now, turn);
        self.expire_visitors(now);
        if self.mesh.next_timeout().is_some_and(|due| due <= now) {
            self.hear_all(now);
            self.excuse_busy_shards(now);
            self.mesh.handle_timeout(now, turn.driver.random());
        }
        self.yield_links(turn);
        self.end_vanished(turn);
        self.warn_of_migrating(now, turn);
        self.act(turn);
        if let Some(count) = self.refusals.take_untold(now) {
            self.warn(Warning::RefusalsUntold { count }, turn);
        }
        self.shared.counters.pending.store(self.gate.pending(), Ordering::Relaxed);
        let handed_over = self.handing_over.as_ref().is_none_or(|collector| collector.is_over());
        // An end waits for its turn until the embedder knows of the link before; of a shard that is gone nobody says that.
        let told = self.held_ends.is_empty() || self.shared.lost().is_some();
        if self.stopping && self.mesh.is_finished() && handed_over && told && !self.stopped {
            self.stop(turn);
        }
        self.mesh.settle();
    }

    /// When there is something due.
    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        if self.stopped {
            return None;
        }
        let accept = self.listener.next_timeout();
        let handshakes = self.handshakes.next_due();
        let visitors = self.next_visitor_timeout();
        let due = [
            accept,
            handshakes,
            visitors,
            self.acks.next_timeout(),
            self.migration.due(),
            self.mesh.next_timeout(),
        ];
        let yielding = self.yielding.as_ref().map(|(_, until)| *until);
        // Nothing is accepted before the first turn, so nothing would bring it about.
        let first = self.taken.is_some().then_some(now);
        due.into_iter().flatten().chain(self.refusals.due()).chain(yielding).chain(first).min()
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

    fn end_vanished(&mut self, turn: &mut Turn<'_, D>) {
        let (now, settings) = (turn.driver.now(), self.mesh.settings());
        let watched = self
            .links
            .iter_mut()
            .filter(|(_, known)| known.standing == Standing::Up && !settings.pings(known.shared.peer()));
        let watched = watched.map(|(&id, known)| (id, known.shared.socket(), &mut known.unanswered));
        for link in self.acks.poll_vanished(watched, now) {
            self.close(link, turn);
            self.mesh.closed(
                link,
                DownReason::Lost(Loss::of(io::ErrorKind::TimedOut)),
                now,
                turn.driver.random(),
            );
        }
    }

    /// A handshake made a link, by a connection with this `registration`.
    fn establish(
        &mut self,
        token: Token,
        authenticated: Authenticated<D::Socket>,
        address: SocketAddr,
        began: Instant,
        registration: Option<Registration>,
        turn: &mut Turn<'_, D>,
    ) {
        // Its owner registers it anew, and where a runtime has one poller for all shards that takes no socket twice.
        if let Some(registration) = registration {
            turn.driver.release(registration);
        }
        self.shared.counters.count_handshake(Status::OK, RejectedBy::Us);
        let took = turn.driver.now().saturating_duration_since(began);
        self.shared.counters.handshake_times.count(took);
        let open = OpenLink::new(authenticated, self.settings.endpoint.outbound_limits());
        self.bring_in(token, open, address, turn);
    }

    /// Here is a link that has proved its peer; the mesh says whether it comes up.
    fn bring_in(
        &mut self,
        token: Token,
        open: OpenLink<D::Socket>,
        address: SocketAddr,
        turn: &mut Turn<'_, D>,
    ) {
        let link = LinkId(token.0);
        let peer = *open.peer();
        self.arrived = Some(Arrived { link, open });
        self.mesh.established(link, &peer, address, turn.driver.now(), turn.driver.random());
        self.act(turn);
        self.arrived = None;
    }

    /// Links that another process had go on here.
    fn bring_in_taken(&mut self, turn: &mut Turn<'_, D>) {
        let Some(links) = self.taken.take() else { return };
        self.addresses.look_up_all(turn.driver.now()); // the first turn
        for open in links {
            let token = self.new_token();
            let address = open.socket.peer_address();
            self.bring_in(token, open, address, turn);
            self.mesh.taken_over(LinkId(token.0), turn.driver.now(), turn.driver.random());
        }
        // The configuration may have changed with the process.
        self.renew_links_elsewhere(turn);
    }

    fn handle_resolution(&mut self, resolution: Resolution, turn: &mut Turn<'_, D>) {
        let (peer, now) = (resolution.peer, turn.driver.now());
        if self.addresses.handle_resolution(resolution, now) {
            self.gate.replace_roster(self.addresses.peer_ips());
            self.give_up_dials_elsewhere(turn);
            self.renew_links_elsewhere(turn);
            self.mesh.peer_is_back(peer, now);
        }
    }
    /// Puts a new configuration in force.
    pub(super) fn reload(&mut self, settings: Arc<Settings>, turn: &mut Turn<'_, D>) {
        let terms = Terms::from(&settings.config.auth);
        // Only what has changed: another key, for instance, is no reason to forget who is proven.
        if terms != Terms::from(&self.settings.config.auth) || settings.mesh.keys != self.settings.mesh.keys {
            self.gate.replace_terms(terms);
        }
        if self.addresses.configure(&settings.config, self.shared.replica) {
            self.gate.replace_roster(self.addresses.peer_ips());
            self.give_up_dials_elsewhere(turn);
        }
        self.addresses.look_up_all(turn.driver.now());
        self.mesh.reconfigure(settings.mesh.clone(), turn.driver.now(), turn.driver.random());
        self.renew_links_elsewhere(turn);
        self.hear_all(turn.driver.now()); // what is arriving may matter now (C-2)
        for known in self.links.values().filter(|known| known.standing == Standing::Up) {
            if !settings.mesh.pings(known.shared.peer()) {
                self.acks.watch(known.shared.socket(), turn.driver.now());
            }
        }
        self.drop_dials(|mesh, peer, lane| mesh.settings().has_place(peer, lane));
        self.troubles.retain(|peer, lane| settings.mesh.has_place(peer, lane));
        self.shared.counters.retain_last_heard(|peer, lane| settings.mesh.has_place(peer, lane));
        let changed = self.settings.config.changed(&settings.config);
        self.shared.set_settings(&settings);
        self.settings = settings;
        tracing::info!(replica = %self.shared.replica, changed = changed.join(", "), "configuration reloaded");
        turn.events.push_back(Event::Reloaded(Reloaded { changed }));
        self.act(turn);
    }

    /// Ends all links with a goodbye; what still comes in is told to come back later.
    pub(super) fn shutdown(&mut self, turn: &mut Turn<'_, D>) {
        self.stopping = true;
        // H-12: who has no key is told nothing before its link is up, and would lose one each time that it comes back.
        let auth = &self.settings.config.auth;
        if auth.migrating || !auth.enabled {
            self.close_listener(turn);
        }
        self.gate.drain();
        self.mesh.shutdown(turn.driver.now());
        self.drop_dials(|_, _, _| false);
        self.act(turn);
        self.yield_nothing(); // whoever waits for links takes those for late that have not said goodbye
    }

    fn stop(&mut self, turn: &mut Turn<'_, D>) {
        self.stopped = true;
        self.close_listener(turn);
        self.break_off_handshakes(|_| true);
        self.shared.set_stopped();
        self.tell_held_ends();
        for shard in 0..self.shared.mailboxes.shard_count() {
            self.tell(shard, ShardCommand::Stop);
        }
        tracing::info!(replica = %self.shared.replica, "stopped");
    }

    fn close_listener(&mut self, turn: &mut Turn<'_, D>) {
        self.listener.close(turn.driver);
        self.shared.close_listener();
    }

    fn break_off_handshakes(&mut self, goes: impl Fn(&Stage<D::Socket>) -> bool) {
        for handshake in self.handshakes.take_all(goes) {
            if let Stage::Accepting { caller, .. } | Stage::Leaving { caller, .. } = handshake.stage {
                self.gate.release(caller.slot);
            }
        }
        self.shared.counters.pending.store(self.gate.pending(), Ordering::Relaxed);
    }

    /// Tells a shard something, behind all that it was told before: this one too, through its inbox,
    /// for a link that another shard gives it comes through there as well.
    fn tell(&self, shard: usize, message: ShardCommand<D::Socket>) {
        self.shared.mailboxes.send(shard, message);
    }

    fn peer_addresses(&self, peer: ReplicaId) -> Vec<SocketAddr> {
        self.addresses.addresses(peer).to_vec()
    }

    fn handshake_timeout(&self) -> Duration {
        self.settings.config.auth.handshake_timeout
    }
}
