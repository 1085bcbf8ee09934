//! Connections that we make.

use std::net::SocketAddr;
use std::time::Instant;

use replink_frame::ReplicaId;
use replink_handshake::DialTarget;

use super::Control;
use super::handshakes::{Handshake, Stage};
use crate::driver::{Driver, Registration, Token};
use crate::exchange::Dialing;
use crate::mesh::Mesh;

impl<D: Driver> Control<D> {
    /// Carries out [`Action::Dial`](crate::mesh::Action::Dial).
    pub(super) fn dial(&mut self, peer: ReplicaId, lane: u16, driver: &mut D) {
        // Wanted in the turn in which all links went to another process: its peer would take this one for the newer.
        if self.stopping {
            return;
        }
        let now = driver.now();
        let target = DialTarget::new(peer).lane(lane);
        let (addresses, deadline) = (self.peer_addresses(peer), now + self.handshake_timeout());
        let endpoint = &self.settings.endpoint;
        let dialing = Dialing::new(endpoint, target, addresses, deadline, now);
        let token = self.new_token();
        let stage = Stage::Dialing(dialing);
        self.go_on(token, Handshake { stage, registration: None, began: now }, driver);
    }

    /// What has come of an attempt.
    pub(super) fn conclude_dialing(
        &mut self,
        token: Token,
        dialing: Dialing<D::Socket>,
        began: Instant,
        registration: Option<Registration>,
        driver: &mut D,
    ) {
        let (target, address) = (dialing.target(), dialing.address());
        match (dialing.finish(), address) {
            (Ok(authenticated), Some(address)) => {
                self.establish(token, authenticated, address, began, registration, driver);
            }
            (Ok(_), None) => {} // a link without an address was not dialed
            (Err(failure), address) => self.dial_failed(target.into(), address, &failure, driver),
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
    pub(super) fn give_up_dials_elsewhere(&mut self, driver: &mut D) {
        let addresses = &self.addresses;
        let is_elsewhere = |target: DialTarget, address: Option<SocketAddr>| {
            address.is_some_and(|address| !addresses.addresses(target.peer).contains(&address))
        };
        for DialTarget { peer, lane, .. } in self.handshakes.drop_dials(is_elsewhere) {
            self.mesh.dial_failed(peer, lane, None, driver.now(), driver.random());
        }
    }

    /// Links are made anew that were made where their peers are not any more. What answers there may be what was replaced:
    /// then there are two, and both are told of.
    pub(super) fn renew_links_elsewhere(&mut self, driver: &mut D) {
        for (peer, places) in self.addresses.iter() {
            self.mesh.is_now_at(peer, places, driver.now(), driver.random());
        }
    }
}
