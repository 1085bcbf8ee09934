//! A test driver for a single mesh, with the test acting as all of its peers, and helpers that build peers
//! and settings.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_transport::frame::{KeyId, ReplicaId, Status, Version};
use replink_transport::handshake::{Authentication, DialError, Peer, PeerReject, Side};
use replink_transport::mesh::Role as ReplicaRole;
use replink_transport::mesh::{Action, LinkId, Mesh, MeshSettings};

pub(crate) const KEY: KeyId = KeyId([1; 8]);
pub(crate) const OTHER_KEY: KeyId = KeyId([2; 8]);

pub(crate) fn settings(replicas: u8) -> MeshSettings {
    let members = (0..replicas).map(|id| (ReplicaId(id), ReplicaRole::Voter)).collect();
    MeshSettings::new(members, Some(vec![KEY]))
}

/// Returns `value` after applying `change` to it.
pub(crate) fn changed<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}

/// Returns an authenticated version 2 peer. `side` is the local mesh's side of the link.
pub(crate) fn peer(replica: u8, side: Side) -> Peer {
    let authenticated = Authentication::PreSharedKey(KEY);
    changed(Peer::new(ReplicaId(replica), side, Version::V2, authenticated), |peer| {
        peer.release = 1;
        peer.incarnation = 7;
    })
}

pub(crate) fn address(last: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, last], 7400))
}

pub(crate) fn reject(from: u8, status: Status, authenticated: bool, retry_after_ms: u32) -> PeerReject {
    PeerReject::new(ReplicaId(from), status, retry_after_ms, authenticated)
}

/// A mesh with a virtual clock. The default `random` always selects the longest wait.
pub(crate) struct Harness {
    pub(crate) mesh: Mesh,
    pub(crate) random: u64,
    start: Instant,
    pub(crate) now: Instant,
    links: u64,
}

impl Harness {
    pub(crate) fn new(local: u8, settings: MeshSettings) -> Self {
        let start = Instant::now();
        let mesh = Mesh::new(ReplicaId(local), settings, start);
        Self { mesh, random: u64::MAX, start, now: start, links: 0 }
    }

    /// Handles expired timers and returns all pending actions.
    pub(crate) fn actions(&mut self) -> Vec<Action> {
        self.mesh.handle_timeout(self.now, self.random);
        std::iter::from_fn(|| self.mesh.next_action()).collect()
    }

    /// Advances the clock without reporting any events. Returns the actions, each with its time in
    /// milliseconds since the start.
    pub(crate) fn wait(&mut self, duration: Duration) -> Vec<(u128, Action)> {
        let end = self.now + duration;
        let mut actions = Vec::new();
        loop {
            let at = (self.now - self.start).as_millis();
            actions.extend(self.actions().into_iter().map(|action| (at, action)));
            match self.mesh.next_timeout() {
                Some(next) if next <= end => self.now = next.max(self.now),
                _ => break,
            }
        }
        self.now = end;
        actions
    }

    pub(crate) fn wait_ms(&mut self, millis: u64) -> Vec<(u128, Action)> {
        self.wait(Duration::from_millis(millis))
    }

    /// Reports a new link from `address(from)` and returns its id and the resulting actions.
    pub(crate) fn establish(&mut self, peer: &Peer, from: u8) -> (LinkId, Vec<Action>) {
        self.links += 1;
        let link = LinkId(self.links);
        self.mesh.handle_established(link, peer, address(from), self.now, self.random);
        (link, self.actions())
    }

    /// Like `establish`, but replaced links answer their pings, as a process does that knows nothing of the new
    /// link. Returns all resulting actions.
    pub(crate) fn take_over(&mut self, peer: &Peer, from: u8) -> Vec<Action> {
        let (_, mut actions) = self.establish(peer, from);
        for action in &actions {
            if let Action::Ping { link } = *action {
                self.mesh.handle_ping_sent(link, 1, self.now);
                self.mesh.handle_pong(link, 1, self.now);
            }
        }
        actions.extend(self.actions());
        actions
    }

    pub(crate) fn fail(&mut self, peer: u8, error: Option<&DialError>) -> Vec<Action> {
        self.mesh.handle_dial_failure(ReplicaId(peer), 0, error, self.now, self.random);
        self.actions()
    }

    /// Returns the time until the mesh's next timer.
    pub(crate) fn until_next(&self) -> Duration {
        self.mesh.next_timeout().expect("a timer is running").saturating_duration_since(self.now)
    }
}
