//! [`Departures`]: removed members whose links stay up while the message layer delivers what it has accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use replink_frame::{KeyId, ReplicaId};

use crate::config::{Address, Config};
use crate::node::settings::Settings;
use crate::proto::mesh::{MeshSettings, Role};
use crate::proto::peer_lane::PeerLane;

/// The members that the roster has lost, but that the mesh still counts. They cannot complete a new
/// handshake.
#[derive(Default)]
pub(in crate::node) struct Departures(BTreeMap<ReplicaId, Departure>);

struct Departure {
    deadline: Instant,
    role: Role,
    /// `None` for a learned member, which the configuration did not list.
    address: Option<Address>,
    /// The member's pair keys, which left the configuration with it.
    pair_keys: Vec<KeyId>,
    /// The lanes on which the layer has nothing more to deliver.
    released: BTreeSet<u16>,
}

impl Departures {
    /// Starts a departure for each member of `before` that `after` lacks. Ends those of members that are
    /// back.
    pub(in crate::node) fn reconfigure(
        &mut self,
        before: &Settings,
        after: &MeshSettings,
        deadline: Instant,
    ) {
        self.0.retain(|peer, _| !after.members.contains_key(peer));
        for (&peer, &role) in before.mesh.members.iter().filter(|(peer, _)| !after.members.contains_key(peer))
        {
            let address = before.config.node(peer).map(|node| node.address.clone());
            let keys = before.mesh.keys.iter().flatten().copied();
            let pair_keys = keys.filter(|key| before.mesh.pairs.get(key) == Some(&peer)).collect();
            self.0.insert(peer, Departure { deadline, role, address, pair_keys, released: BTreeSet::new() });
        }
    }

    /// Ends the departures of members that `config` lists at another address. Returns whether any ended.
    ///
    /// Such a member has been replaced, so its links lead to the wrong process.
    pub(in crate::node) fn end_replaced(&mut self, config: &Config) -> bool {
        let count = self.0.len();
        self.0.retain(|&peer, departure| match (&departure.address, config.node(peer)) {
            (Some(address), Some(node)) => *address == node.address,
            _ => true,
        });
        self.0.len() < count
    }

    pub(in crate::node) fn contains(&self, peer: ReplicaId) -> bool {
        self.0.contains_key(&peer)
    }

    pub(in crate::node) fn release(&mut self, PeerLane { peer, lane }: PeerLane) {
        if let Some(departure) = self.0.get_mut(&peer) {
            departure.released.insert(lane);
        }
    }

    /// Ends the departures that are out of time, or whose links are all released or down. Returns whether any
    /// ended.
    pub(in crate::node) fn poll_ended(&mut self, up: impl Iterator<Item = PeerLane>, now: Instant) -> bool {
        let count = self.0.len();
        if count > 0 {
            let up: Vec<_> = up.collect();
            self.0.retain(|&peer, departure| {
                let is_needed =
                    |link: &PeerLane| link.peer == peer && !departure.released.contains(&link.lane);
                now < departure.deadline && up.iter().any(is_needed)
            });
        }
        self.0.len() < count
    }

    pub(in crate::node) fn next_timeout(&self) -> Option<Instant> {
        self.0.values().map(|departure| departure.deadline).min()
    }

    /// Returns `settings` with the departing members added.
    pub(in crate::node) fn add_to(&self, settings: &MeshSettings) -> MeshSettings {
        let mut settings = settings.clone();
        for (&peer, departure) in &self.0 {
            settings.members.insert(peer, departure.role);
            for &key in &departure.pair_keys {
                settings.pairs.entry(key).or_insert(peer);
                settings.keys.iter_mut().for_each(|keys| keys.push(key));
            }
        }
        settings
    }
}
