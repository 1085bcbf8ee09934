//! Connections that come in.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use replink_frame::Status;
use replink_handshake::{ChannelBinding, Peer};

use super::Control;
use super::diagnostics::Origin;
use super::handshakes::{Caller, Handshake, Stage};
use crate::driver::{Driver, Registration};
use crate::exchange::{AcceptFailure, Accepted, Accepting, Leaving};
use crate::mesh::Verdict;

/// When to come back, in milliseconds, where there are too many of one replica.
const COME_BACK_MS: u32 = 250;

impl<D: Driver> Control<D> {
    /// A connection has come in, or could not be accepted.
    pub(in crate::node) fn accepted(&mut self, result: io::Result<(D::Socket, SocketAddr)>, driver: &mut D) {
        match result {
            Ok((socket, address)) => {
                self.listener.handle_success();
                self.shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
                self.admit(socket, address, driver);
            }
            Err(error) => {
                let paused = self.listener.handle_error(&error, driver);
                self.diagnostics.accept_error(&error, paused, driver.now());
            }
        }
    }

    /// What is decided before a byte is read.
    fn admit(&mut self, socket: D::Socket, address: SocketAddr, driver: &mut D) {
        let now = driver.now();
        let slot = match self.gate.admit(address.ip(), now) {
            Ok(slot) => slot,
            Err(refused) => {
                let origin = self.note_failure_from(address, now);
                return self.diagnostics.closed_unread(origin, address, refused, now);
            }
        };
        let token = self.new_token();
        let registration = match driver.register(token, &socket) {
            Ok(registration) => Some(registration),
            Err(error) => {
                self.diagnostics.register_failed(self.origin(address), address, &error, now);
                return self.gate.release(slot);
            }
        };
        let deadline = slot.deadline();
        let mut exchange = Accepting::new(socket, &self.settings.endpoint, ChannelBinding::None, deadline);
        if self.gate.knows(address.ip()) {
            exchange = exchange.trying_keys(&self.version_one_keys);
        }
        let stage = Stage::Accepting { exchange, caller: Caller { slot, address } };
        self.go_on(token, Handshake { stage, registration, began: now }, driver);
    }

    /// The Hello is there. What is left of the handshake.
    pub(super) fn answer(
        &mut self,
        handshake: Handshake<D::Socket>,
        driver: &mut D,
    ) -> Option<Handshake<D::Socket>> {
        let Handshake { stage: Stage::Accepting { mut exchange, caller }, registration, began } = handshake
        else {
            return None; // only an acceptor answers
        };
        let now = driver.now();
        match driver.fresh() {
            Ok(fresh) => exchange.answer(self.gate.availability(&caller.slot, now), fresh, now),
            Err(error) => {
                self.gate.release(caller.slot);
                self.accept_failed(caller.address, error.into(), driver);
                return None;
            }
        }
        Some(Handshake { stage: Stage::Accepting { exchange, caller }, registration, began })
    }

    /// What has come of a connection that came in; a peer that is turned away is owed the reject still.
    pub(super) fn conclude_accepting(
        &mut self,
        token: crate::driver::Token,
        accepted: Accepted<D::Socket>,
        caller: Caller,
        began: Instant,
        registration: &mut Option<Registration>,
        driver: &mut D,
    ) -> Option<Stage<D::Socket>> {
        let (address, now) = (caller.address, driver.now());
        match accepted {
            Accepted::Proved(verified) => {
                let verdict = self.judge(verified.peer(), address, began, now);
                if let Verdict::Refuse { status, retry_after_ms } = verdict {
                    let from = Origin::Replica(verified.peer().replica);
                    let rejected = verified.refuse(status, retry_after_ms);
                    let leaving = Leaving::new(rejected, caller.slot.deadline(), now);
                    self.diagnostics.rejected(from, address, leaving.rejection(), now);
                    return Some(Stage::Leaving { exchange: leaving, caller });
                }
                let authenticated = verified.admit();
                self.gate.authenticated(caller.slot, &authenticated, now);
                match verdict {
                    Verdict::Probe => self.welcome(token, authenticated, address, driver),
                    _ => self.establish(token, authenticated, address, began, registration.take(), driver),
                }
            }
            Accepted::Unproved(authenticated) => {
                let peer = *authenticated.peer();
                self.gate.release(caller.slot);
                // Without a handshake there is no late reject; a peer that may not stay finds its
                // connection closed.
                let Verdict::Refuse { status, .. } = self.judge(&peer, address, began, now) else {
                    self.establish(token, authenticated, address, began, registration.take(), driver);
                    return None;
                };
                let origin = self.note_failure_from(address, now);
                self.diagnostics.refused_unauthenticated(origin, address, peer.replica, status, now);
            }
            Accepted::Rejected(leaving) => {
                let origin = self.note_failure_from(address, now);
                self.diagnostics.rejected(origin, address, leaving.rejection(), now);
                return Some(Stage::Leaving { exchange: leaving, caller });
            }
            Accepted::Failed(failure) => {
                self.gate.release(caller.slot);
                self.accept_failed(address, failure, driver);
            }
        }
        None
    }

    fn accept_failed(&mut self, address: SocketAddr, failure: AcceptFailure, driver: &mut D) {
        let now = driver.now();
        let origin = match &failure {
            AcceptFailure::Stream(error) if super::diagnostics::is_port_check(error) => self.origin(address),
            _ => self.note_failure_from(address, now),
        };
        self.diagnostics.accept_failed(origin, address, failure, self.settings.mesh.flags, now);
    }

    /// What the mesh says, where there is room for it.
    fn judge(&mut self, peer: &Peer, address: SocketAddr, began: Instant, now: Instant) -> Verdict {
        let verdict = self.mesh.judge(peer, address, began, now);
        let has_room = match verdict {
            Verdict::Probe => !self.has_no_room_for_probe_of(peer.replica),
            Verdict::Admit | Verdict::Supersede { .. } => self.turns.has_room(peer.replica, peer.lane),
            Verdict::Refuse { .. } => true,
        };
        let busy = Verdict::Refuse { status: Status::BUSY, retry_after_ms: COME_BACK_MS };
        if has_room { verdict } else { busy }
    }
}
