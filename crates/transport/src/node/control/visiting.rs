//! Probes: peers that have proved themselves and only want to know whether they could have a link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use replink_frame::{GoodbyeReason, ReplicaId, Status};
use replink_handshake::Authenticated;

use super::Control;
use crate::driver::{Driver, Socket, Token};
use crate::mesh::LinkId;
use crate::node::event::RejectedBy;
use crate::node::link::{LinkOwner, OpenLink, OwnedLink, Phase, SharedLink};
use crate::node::liveness::Activity;
use crate::node::mailbox::ShardCommand;

/// Probes that are served at once, and those in the name of one replica: it is not to keep out the others'.
const VISITORS_MAX: usize = 16;
const VISITORS_OF_ONE_MAX: usize = 4;

pub(super) struct Visitor<S> {
    until: Instant,
    shared: Arc<SharedLink<S>>,
}

impl<D: Driver> Control<D> {
    pub(super) fn has_no_room_for_probe_of(&self, replica: ReplicaId) -> bool {
        let its = self.visitors.values().filter(|visitor| visitor.shared.peer().replica == replica);
        self.visitors.len() >= VISITORS_MAX || its.count() >= VISITORS_OF_ONE_MAX
    }

    /// Answers a probe's pings until it leaves, or its time is up.
    pub(super) fn welcome(
        &mut self,
        token: Token,
        authenticated: Authenticated<D::Socket>,
        address: SocketAddr,
        driver: &mut D,
    ) {
        self.shared.counters.count_handshake(Status::OK, RejectedBy::Us);
        tracing::info!(
            replica = %self.shared.replica,
            peer = %authenticated.peer().replica,
            %address,
            "probed"
        );
        let (id, now) = (LinkId(token.0), driver.now());
        let (place, activity) = (LinkOwner::new(id, 0), Activity::new(self.shared.nanos(now)));
        let limits = self.settings.endpoint.outbound_limits();
        let mailboxes = Arc::clone(&self.shared.mailboxes);
        let open = OpenLink::new(authenticated, limits);
        let mut link =
            OwnedLink::new(open, address, place, activity, mailboxes, self.shared.memory.as_ref(), now);
        link.phase = Phase::Draining;
        let until = now + self.handshake_timeout();
        self.visitors.insert(id, Visitor { until, shared: Arc::clone(&link.shared) });
        self.give(0, link);
    }

    /// A probe has left, or is at fault: it gets our goodbye (C-3).
    pub(super) fn answer_visitor(&self, link: LinkId, reason: GoodbyeReason) {
        if let Some(visitor) = self.visitors.get(&link) {
            visitor.shared.outbound.goodbye(reason);
        }
    }

    pub(super) fn expire_visitors(&mut self, now: Instant) {
        let expired = self.visitors.iter().filter(|(_, visitor)| visitor.until <= now);
        for id in expired.map(|(&id, _)| id).collect::<Vec<_>>() {
            let Some(Visitor { shared, .. }) = self.visitors.remove(&id) else { continue };
            shared.outbound.close();
            shared.socket().shutdown();
            self.tell(0, ShardCommand::Close(shared));
        }
    }

    pub(super) fn next_visitor_timeout(&self) -> Option<Instant> {
        self.visitors.values().map(|visitor| visitor.until).min()
    }
}
