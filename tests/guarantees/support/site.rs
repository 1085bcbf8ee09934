//! [`Site`]: a server under test, in a cluster of two replicas on loopback.

use std::net::{SocketAddr, TcpStream};

use replink_tests::nodes::ClusterFixture;
use replink_transport::{Config, ReplicaId};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::peer::{Habits, Peer, Route};
use super::settings::Settings;
use super::stage::Role;
use crate::ways::{Link, Place, Runtime, Server};

/// The incarnation of every peer.
const PEER_INCARNATION: u64 = 9;

pub(crate) struct Site {
    network: ClusterFixture,
    /// The server's replica. Replica 0 dials.
    own: u8,
    server: Box<dyn Server>,
    links: Mutex<UnboundedReceiver<Link>>,
}

impl Site {
    pub(super) fn start(runtime: &dyn Runtime, role: Role, settings: &Settings) -> Self {
        let network = ClusterFixture::new(2, "");
        let own = u8::from(role == Role::Accepts);
        let dials = (role == Role::Dials).then(|| network.address(1));
        let place = Place { replica: ReplicaId(own), listener: network.listener(own), dials };
        let (publish, links) = unbounded_channel();
        let server = runtime.serve(&config(&network, own, settings), place, publish);
        Self { network, own, server, links: Mutex::new(links) }
    }

    /// Starts the other replica, which connects at once.
    pub(crate) fn peer(&self, settings: &Settings, habits: Habits) -> Peer {
        let replica = 1 - self.own;
        let config = config(&self.network, replica, settings);
        let endpoint = config.endpoint(ReplicaId(replica), None, PEER_INCARNATION).unwrap();
        let route = match replica {
            0 => Route::Dials(self.network.address(1)),
            _ => Route::Accepts(self.network.listener(1)),
        };
        Peer::start(endpoint, route, habits)
    }

    /// Starts the other replica, and waits for the server's link with it.
    pub(crate) async fn link(&self, settings: &Settings, habits: Habits) -> (Link, Peer) {
        let peer = self.peer(settings, habits);
        (self.next_link().await, peer)
    }

    pub(crate) async fn next_link(&self) -> Link {
        self.links.lock().await.recv().await.unwrap()
    }

    /// Returns a link that the server has made, and that the test has not taken yet.
    pub(crate) fn untaken_link(&self) -> Option<Link> {
        self.links.try_lock().unwrap().try_recv().ok()
    }

    pub(crate) async fn reload(&self, settings: &Settings) {
        self.server.reload(&config(&self.network, self.own, settings)).await;
    }

    /// Opens a connection to the server, which must accept.
    pub(crate) fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address()).unwrap()
    }

    fn address(&self) -> SocketAddr {
        self.network.address(self.own)
    }
}

fn config(network: &ClusterFixture, replica: u8, settings: &Settings) -> Config {
    settings.config(replica, [0, 1].map(|id| network.address(id)))
}
