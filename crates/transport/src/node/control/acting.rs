//! What the mesh wants done.

use std::mem;
use std::sync::Arc;

use replink_frame::Flags;
use replink_handshake::{Authentication, Peer, Side};

use super::{Control, Known, Standing};
use crate::driver::{Driver, Socket};
use crate::mesh::{Action, DownReason, LinkId, Loss};
use crate::node::collector::PendingLink;
use crate::node::event::Warning;
use crate::node::lane::PeerLane;
use crate::node::link::{Ending, LinkOwner, OwnedLink, Phase, SharedLink};
use crate::node::liveness::Activity;
use crate::node::mailbox::ShardCommand;
use crate::node::stats::Tally;
use crate::unanswered::Unanswered;

impl<D: Driver> Control<D> {
    /// Does all that the mesh wants done.
    pub(super) fn act(&mut self, driver: &mut D) {
        while let Some(action) = self.mesh.next_action() {
            match action {
                Action::Dial { peer, lane } => self.dial(PeerLane { peer, lane }, driver),
                Action::Ping { link } => {
                    let Some(known) = self.links.get(&link) else { continue };
                    if known.shared.ping(driver.now()) {
                        self.shared.after_write(&known.shared);
                    }
                }
                Action::Goodbye { link, reason } => {
                    let Some(known) = self.links.get_mut(&link) else { continue };
                    known.shared.outbound.goodbye(reason);
                    // It may deliver for a while yet; nobody sends on it any more.
                    known.retire(&self.shared);
                }
                Action::HandOver { link } => self.surrender(link),
                Action::Close { link } => self.close(link),
                Action::Up { link, .. } => self.bring_up(link, driver),
                Action::Down { link, reason, .. } => {
                    self.take_down(link, Ending::Down(reason), driver);
                }
                Action::Renewed { link, by, .. } => {
                    self.take_down(link, Ending::Renewed(by), driver);
                }
                Action::Warn(warning) => self.diagnostics.warn(Warning::Mesh(warning)),
            }
        }
    }

    /// A link has its place: from here on frames go over it.
    fn bring_up(&mut self, link: LinkId, driver: &mut D) {
        let Some(arrived) = self.arrived.take_if(|arrived| arrived.link == link) else { return };
        let open = arrived.open;
        let peer = *open.peer();
        let address = open.socket.peer_address();
        if self.mesh.settings().lacks(&peer) != Flags::NONE {
            self.shared.counters.weaker.count(peer.replica);
        }
        if self.settings.endpoint.tells_of_no_proof(&peer) {
            self.diagnostics.warn(Warning::Unauthenticated { peer: peer.replica, address });
        }
        let now = driver.now();
        if !self.mesh.settings().pings(&peer) {
            self.acks.watch(&open.socket, now);
        }
        let shards = self.shared.mailboxes.shard_count();
        let before = self.predecessor(&peer);
        let owner = self.placement.shard(&peer, self.mesh.settings().lanes, shards, || {
            before.as_ref().map_or_else(|| self.least_used(shards), |before| before.shard())
        });
        let (place, activity) = (LinkOwner::new(link, owner), Activity::new(self.shared.nanos(now)));
        let mailboxes = Arc::clone(&self.shared.mailboxes);
        let mut opened =
            OwnedLink::new(open, address, place, activity, mailboxes, self.shared.memory.as_ref(), now);
        if !self.turns.begin(link, peer.replica, peer.lane) {
            opened.phase = Phase::Held; // C-3: another one is leaving
        }

        // Without a proof it may be anybody who accepts connections there (D-9).
        if peer.side == Side::Dialer && peer.authentication != Authentication::Disabled {
            self.addresses.prefer(peer.replica, address);
        }
        self.diagnostics.link_up(&peer, address, owner, now);
        let shared = Arc::clone(&opened.shared);
        if let Some(before) = before {
            shared.inherit_from(&before);
        }
        let known = Known {
            shared,
            standing: Standing::Up,
            tally: Tally::default(),
            unanswered: Unanswered::default(),
        };
        self.links.insert(link, known);
        // Whoever sends now finds it, although its owner may not have said yet that it is up.
        self.route_by(&opened.shared);
        self.give(owner, opened);
    }

    /// Frames go out on `link` from now on. One that it takes the place of is in the counts from the same moment: else they
    /// would go back until that one is down.
    fn route_by(&mut self, link: &Arc<SharedLink<D::Socket>>) {
        let routes = &self.shared.routes;
        let before = routes.find(link.peer().replica, link.peer().lane);
        match before.and_then(|before| self.links.get_mut(&before.id())) {
            Some(before) => {
                self.shared.counters.retire(&before.shared, &mut before.tally, || routes.insert(link));
            }
            None => routes.insert(link),
        }
        routes.link_waiters.wake();
    }

    /// The shard that has the fewest links.
    fn least_used(&self, shards: usize) -> usize {
        let up = self.links.values().filter(|known| matches!(known.standing, Standing::Up));
        let mut links = vec![0_usize; shards];
        up.for_each(|known| links[known.shared.shard()] += 1);
        (0..shards).min_by_key(|&shard| links[shard]).unwrap_or(0)
    }

    /// The link that another one to `peer` is made in the place of: it may be leaving already.
    fn predecessor(&self, peer: &Peer) -> Option<Arc<SharedLink<D::Socket>>> {
        let is_before =
            |link: &SharedLink<_>| (link.peer().replica, link.peer().lane) == (peer.replica, peer.lane);
        let links = self.links.values().map(|known| &known.shared).filter(|link| is_before(link));
        links.max_by_key(|link| link.id()).cloned()
    }

    /// Gives a link to its first owner: `shard`, or this one if that is gone.
    pub(super) fn give(&self, shard: usize, link: OwnedLink<D::Socket>) {
        if let Err(link) = self.shared.mailboxes.transfer(shard, Box::new(link), None) {
            // This one is there: it is at work.
            let _given = self.shared.mailboxes.transfer(0, link, None);
        }
    }

    /// Ends a link at once.
    pub(super) fn close(&mut self, link: LinkId) {
        if self.arrived.as_ref().is_some_and(|arrived| arrived.link == link) {
            self.arrived = None; // its connection closes
            return;
        }
        let Some(known) = self.links.get(&link).filter(|known| known.standing != Standing::Over) else {
            return;
        };
        let shared = Arc::clone(&known.shared);
        shared.outbound.close();
        shared.socket().shutdown();
        let owner = shared.shard();
        self.tell(owner, ShardCommand::Close(shared));
        self.over(link);
    }

    /// A link goes to another process.
    fn surrender(&mut self, link: LinkId) {
        let Some(collector) = self.handing_over.clone() else { return };
        let Some(known) = self.links.get_mut(&link).filter(|known| known.standing != Standing::Over) else {
            return;
        };
        let shared = Arc::clone(&known.shared);
        known.retire(&self.shared);
        let owner = shared.shard();
        let pending = PendingLink::of(&collector, &shared);
        self.tell(owner, ShardCommand::Export { link: shared, pending });
        self.over(link);
    }

    /// A link is no longer up.
    fn take_down(&mut self, link: LinkId, end: Ending, driver: &mut D) {
        let now = driver.now();
        let Some(known) = self.links.get_mut(&link) else { return };
        let down = Standing::Down { in_peace: end.is_graceful() };
        let over = mem::replace(&mut known.standing, down) == Standing::Over;
        let shared = Arc::clone(&known.shared);
        known.retire(&self.shared);
        if over {
            self.links.remove(&link);
            if end.is_graceful() {
                self.tell_of_rest(&shared);
            }
        }
        let heard = shared.activity.last_heard(self.shared.nanos(now));
        self.shared.counters.record_last_heard(shared.peer().into(), heard);
        let peer = shared.peer().replica;
        let address = shared.address;
        let reason = match end {
            Ending::Down(reason) => reason,
            Ending::Renewed(_) => {
                self.diagnostics.link_renewed(shared.peer(), address);
                return self.tell_end(shared, link, end);
            }
        };
        self.diagnostics.link_down(shared.peer(), address, reason, now);
        if let DownReason::Lost(Loss::Silent(_) | Loss::TimedOut) = reason {
            self.addresses.demote(peer, address);
        }
        self.addresses.look_up(peer, now); // it may come back elsewhere
        self.tell_end(shared, link, end);
    }

    /// The embedder is told of it where the link is: not before it knows, there or on another shard, what has become of the
    /// link before (C-3). What that had under way is this one's to answer.
    fn tell_end(&mut self, shared: Arc<SharedLink<D::Socket>>, link: LinkId, end: Ending) {
        if self.turns.has_to_wait(link) {
            self.held_ends.insert(link, (shared, end));
            return;
        }
        // The mesh names the one that is up; another one may be on its way out between the two.
        let end = match (end, self.turns.behind(link)) {
            (Ending::Renewed(_), Some(next)) => Ending::Renewed(next),
            (end, _) => end,
        };
        let owner = shared.shard();
        self.tell(owner, ShardCommand::Down { link: shared, end });
        if self.shared.mailboxes.is_closed(owner) {
            self.quiet(link); // nobody else says it
        }
    }

    /// Nothing of a link is delivered any more. Whichever comes next has its turn (C-3).
    pub(super) fn quiet(&mut self, link: LinkId) {
        let Some(next) = self.turns.end(link) else { return };
        if let Some((shared, end)) = self.held_ends.remove(&next) {
            self.tell_end(shared, next, end);
        } else if let Some(known) = self.links.get(&next) {
            self.tell(known.shared.shard(), ShardCommand::Deliver(Arc::clone(&known.shared)));
        }
    }

    /// There will be no more turns.
    pub(in crate::node) fn tell_held_ends(&mut self) {
        for (shared, end) in mem::take(&mut self.held_ends).into_values() {
            self.tell(shared.shard(), ShardCommand::Down { link: shared, end });
        }
    }

    /// A link's connection has ended. If the mesh has yet to say that it is down, it does.
    pub(super) fn over(&mut self, link: LinkId) {
        let Some(known) = self.links.get_mut(&link).filter(|known| known.standing != Standing::Over) else {
            return;
        };
        if let Standing::Down { in_peace } = mem::replace(&mut known.standing, Standing::Over) {
            // What it sent and received while it was leaving.
            self.shared.counters.count_ended(&known.shared, &mut known.tally);
            let shared = Arc::clone(&known.shared);
            self.links.remove(&link);
            if in_peace {
                self.tell_of_rest(&shared);
            }
        }
    }
}
