//! Looking up names of replicas, each by itself: a name server that does not answer keeps nobody waiting but for whoever
//! has that name.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use super::{Control, Turn};
use crate::config::Address;
use crate::driver::Driver;
use crate::mesh::Warned;
use crate::node::mailbox::{ControlCommand, Resolution};

/// A name is not looked up more often, however often its replica can't be reached.
const LOOK_UP_AGAIN: Duration = Duration::from_secs(1);

/// Names that are being looked up or were.
#[derive(Default)]
pub(super) struct Names {
    states: HashMap<ReplicaId, State>,
    /// When those of all missed replicas were looked up last.
    missed: Option<Instant>,
    /// That it failed.
    warned: Warned<ReplicaId>,
}

struct State {
    name: Address,
    begun: Instant,
    under_way: bool,
}

impl Names {
    /// Whether the name of this replica is being looked up, and for less time than `patience`.
    pub(super) fn may_come(&self, peer: ReplicaId, patience: Duration, now: Instant) -> bool {
        self.states.get(&peer).is_some_and(|state| state.under_way && now < state.begun + patience)
    }
}

impl<D: Driver> Control<D> {
    /// Looks up every name, whatever it stood for before.
    pub(super) fn look_up_all(&mut self, turn: &Turn<'_, D>) {
        for peer in self.addresses.named().collect::<Vec<_>>() {
            self.look_up(peer, turn.driver.now());
        }
    }

    /// Somebody at an address that nobody has did not get in: it may be a replica that is missed, which has come back
    /// elsewhere. For its address a place would be kept, and version 1 would be answered with the next key (K-2).
    pub(super) fn look_up_missed(&mut self, now: Instant) {
        // In a flood there is one after the other.
        if self.names.missed.is_some_and(|missed| now < missed + LOOK_UP_AGAIN) {
            return;
        }
        self.names.missed = Some(now);
        let missed = self.addresses.named().filter(|&peer| self.mesh.link(peer, 0).is_none());
        for peer in missed.collect::<Vec<_>>() {
            self.look_up(peer, now);
        }
    }

    /// Looks up the name of a replica, if it has one, and that is not under way or was done just now.
    pub(super) fn look_up(&mut self, peer: ReplicaId, now: Instant) {
        let Some(name) = self.addresses.name(peer).cloned() else { return };
        let state = self.names.states.get(&peer).filter(|state| state.name == name);
        if state.is_some_and(|state| state.under_way || now < state.begun + LOOK_UP_AGAIN) {
            return;
        }
        self.names.states.insert(peer, State { name: name.clone(), begun: now, under_way: true });
        let (mailboxes, asked) = (Arc::clone(&self.shared.mailboxes), name.clone());
        let answer = move |result| {
            mailboxes.send_to_control(ControlCommand::Resolved(Box::new(Resolution {
                peer,
                name: asked,
                result,
            })));
        };
        if let Err(error) = (self.shared.resolver)(&name, Box::new(answer))
            && let Some(state) = self.names.states.get_mut(&peer)
        {
            state.under_way = false;
            if self.names.warned.is_due(peer, now) {
                tracing::warn!(%peer, "can't begin to look up its name: {error}");
            }
        }
    }

    /// A name was looked up, or could not be.
    pub(in crate::node) fn handle_resolution(&mut self, resolution: Resolution, turn: &mut Turn<'_, D>) {
        let (Resolution { peer, name, result }, now) = (resolution, turn.driver.now());
        // The configuration may have another one by now.
        let Some(state) = self.names.states.get_mut(&peer).filter(|state| state.name == name) else { return };
        state.under_way = false;
        match result.and_then(some) {
            Ok(found) => {
                self.names.warned.retain(|&other| other != peer);
                tracing::debug!(%peer, ?found, "looked up {name}");
                if self.addresses.found(peer, &name, found) {
                    self.gate.replace_roster(self.addresses.roster());
                    self.give_up_dials_elsewhere(turn);
                    self.renew_links_elsewhere(turn);
                    self.mesh.peer_is_back(peer, now);
                }
            }
            // It stands for what it stood for before.
            Err(error) => {
                if self.names.warned.is_due(peer, now) {
                    tracing::warn!(%peer, "can't look up {name}: {error}");
                }
            }
        }
    }

    /// Names of a configuration that is not in force any more are forgotten.
    pub(super) fn forget_names(&mut self) {
        let Names { states, warned, .. } = &mut self.names;
        states.retain(|&peer, state| self.addresses.name(peer) == Some(&state.name));
        warned.retain(|peer| states.contains_key(peer));
    }
}

/// A name that stands for nothing was not found.
fn some(found: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    if found.is_empty() { Err(io::Error::other("it stands for no address")) } else { Ok(found) }
}
