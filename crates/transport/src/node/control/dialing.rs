//! Connections that we make.

use std::net::SocketAddr;
use std::time::Instant;

use replink_frame::ReplicaId;
use replink_handshake::{DialError, DialTarget};

use super::handshakes::{Handshake, Stage};
use super::{Control, Turn};
use crate::driver::{Driver, Registration, Token};
use crate::exchange::{DialFailure, Dialing};
use crate::mesh::Mesh;
use crate::node::event::{Refusal, RejectedBy};

impl<D: Driver> Control<D> {
    /// Carries out [`Action::Dial`](crate::mesh::Action::Dial).
    pub(super) fn dial(&mut self, peer: ReplicaId, lane: u16, turn: &mut Turn<'_, D>) {
        // Wanted in the turn in which all links went to another process: its peer would take this one for the newer.
        if self.stopping {
            return;
        }
        let now = turn.driver.now();
        let target = DialTarget::new(peer).lane(lane);
        let (addresses, deadline) = (self.peer_addresses(peer), now + self.handshake_timeout());
        let endpoint = &self.settings.endpoint;
        let dialing = Dialing::new(endpoint, target, addresses, deadline, now);
        let token = self.new_token();
        let stage = Stage::Dialing(dialing);
        self.go_on(token, Handshake { stage, registration: None, began: now }, turn);
    }

    /// What has come of an attempt.
    pub(super) fn conclude_dialing(
        &mut self,
        token: Token,
        dialing: Dialing<D::Socket>,
        began: Instant,
        registration: Option<Registration>,
        turn: &mut Turn<'_, D>,
    ) {
        let (target, address) = (dialing.target(), dialing.address());
        match (dialing.finish(), address) {
            (Ok(authenticated), Some(address)) => {
                self.establish(token, authenticated, address, began, registration, turn);
            }
            (Ok(_), None) => {} // a link without an address was not dialed
            (Err(failure), address) => self.dial_failed(target.peer, target.lane, address, &failure, turn),
        }
    }

    /// Drops the attempts that the mesh knows nothing of any more. If one went on, and the peer came
    /// back meanwhile, there would be two at once, and the link of one would take over from the
    /// other's.
    pub(super) fn drop_dials(&mut self, stays: impl Fn(&Mesh, ReplicaId, u16) -> bool) {
        let mesh = &self.mesh;
        self.handshakes.drop_dials(|target, _| !stays(mesh, target.peer, target.lane));
    }

    /// Peers are dialed anew that are not any more where they are dialed: an attempt there may take all the time that it
    /// has.
    pub(super) fn give_up_dials_elsewhere(&mut self, turn: &mut Turn<'_, D>) {
        let addresses = &self.addresses;
        let is_elsewhere = |target: DialTarget, address: Option<SocketAddr>| {
            address.is_some_and(|address| !addresses.addresses(target.peer).contains(&address))
        };
        for DialTarget { peer, lane, .. } in self.handshakes.drop_dials(is_elsewhere) {
            self.mesh.dial_failed(peer, lane, None, turn.driver.now(), turn.driver.random());
        }
    }

    /// Links are made anew that were made where their peers are not any more. What answers there may be what was replaced:
    /// then there are two, and both are told of.
    pub(super) fn renew_links_elsewhere(&mut self, turn: &mut Turn<'_, D>) {
        for (peer, places) in self.addresses.iter() {
            self.mesh.is_now_at(peer, places, turn.driver.now(), turn.driver.random());
        }
    }

    pub(super) fn dial_failed(
        &mut self,
        peer: ReplicaId,
        lane: u16,
        address: Option<SocketAddr>,
        failure: &DialFailure,
        turn: &mut Turn<'_, D>,
    ) {
        let error = match failure {
            DialFailure::Handshake(error) => Some(error),
            _ => None,
        };
        let refusal = error.zip(address).map(|(error, address)| match error {
            // An address may lead to another replica: that one has no trouble of its own by this.
            DialError::Rejected(reject) => {
                Refusal { peer: Some(peer), ..Refusal::by_peer(address, *reject, self.settings.mesh.flags) }
            }
            error => Refusal {
                address,
                peer: Some(peer),
                status: error.status().unwrap_or_default(),
                authenticated: error.is_proved(),
                by: RejectedBy::Us,
                explanation: error.to_string(),
            },
        });
        if let Some(refusal) = &refusal {
            self.shared.counters.count_handshake(refusal.status, refusal.by);
        }
        let proved = refusal.as_ref().is_some_and(|refusal| refusal.authenticated);
        let why = (failure.reason(), failure.status(), proved);
        let now = turn.driver.now();
        // As at every start: its name is being looked up, and the answer has it dialed.
        let is_awaited = matches!(failure, DialFailure::NoAddress)
            && self.addresses.is_resolving(peer, self.handshake_timeout(), now);
        if !is_awaited {
            self.not_reached((peer, lane), address, why, failure.to_string(), refusal, turn);
        }
        self.addresses.look_up(peer, now);
        self.mesh.dial_failed(peer, lane, error, now, turn.driver.random());
    }
}
