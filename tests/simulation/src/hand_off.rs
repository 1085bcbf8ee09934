//! Hand-offs, in which a new process takes over a replica's links while frames flow, as in an upgrade.

use std::time::Duration;

use replink_handshake::Nonce;
use replink_sim::internals::driver::{SimListener, SimSocket, cookie, end_of, share};
use replink_sim::internals::network::{EndId, HostId, Identity, Network, ProcessId, SECOND};
use replink_sim::internals::thread::{ShardThread, Site};
use replink_sim::{Handle, Random};
use replink_transport::config::Config;
use replink_transport::hand_off::HandOffError;
use replink_transport::internals::testing::{
    SimulatedExport, SimulatedImport, simulate_hand_off, simulate_hand_off_with_grace,
};
use replink_transport::node::{NodeOptions, Resolver};

/// How long a successor waits for the links.
pub(super) const EXPORT_MAX: u64 = 4 * SECOND;

/// The longest delay, in milliseconds, between collecting all links and passing them on.
pub(super) const TRANSFER_MAX: usize = 20;

/// The links and the listener of the old process, on their way to the successor.
#[derive(Debug)]
pub(super) struct Export {
    sender: SimulatedExport<SimSocket>,
    listener: SimListener,
    process: ProcessId,
}

/// A successor that has not started yet. If it is dropped, it dies with its links.
pub(super) struct Successor<'a> {
    site: Site<'a>,
    identity: Identity,
    import: SimulatedImport<SimSocket>,
    listener: SimListener,
    /// The links that it has taken.
    pub(super) taken: Vec<EndId>,
    /// The reason for each link that it did not get.
    pub(super) lost: Vec<HandOffError>,
}

/// Passes one link to the successor.
pub(super) type Take<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), HandOffError>;

impl Export {
    /// Asks the shards of `process` for their links. Returns `None` if the node is stopping.
    pub(super) fn begin(
        network: &Network,
        host: HostId,
        process: ProcessId,
        handle: &Handle,
    ) -> Option<Self> {
        let listener = SimListener::share(network, host)?;
        Some(Self { sender: simulate_hand_off(handle)?, listener, process })
    }

    /// Like [`Export::begin`], and lets each `Messenger` drain for at most `grace`.
    pub(super) fn begin_with_grace(
        network: &Network,
        host: HostId,
        process: ProcessId,
        handle: &Handle,
        grace: Duration,
    ) -> Option<Self> {
        let listener = SimListener::share(network, host)?;
        Some(Self { sender: simulate_hand_off_with_grace(handle, grace)?, listener, process })
    }

    /// Returns whether all links have been collected.
    pub(super) fn is_complete(&self) -> bool {
        self.sender.is_complete()
    }

    /// Gives the links collected so far to a new process at `site`.
    ///
    /// `transfer` gets the socket of each link, and a function that passes the link on under a socket's name.
    pub(super) fn give<'a>(
        self,
        site: Site<'a>,
        config: Config,
        options: NodeOptions,
        random: &mut Random,
        mut transfer: impl FnMut(&SimSocket, Take<'_>) -> Result<(), HandOffError>,
    ) -> Successor<'a> {
        let identity = site.network.lock().identity(self.process);
        site.network.lock().identify(site.process, identity);
        let nonce = Nonce::new(random.array()).unwrap();
        let mut import = SimulatedImport::new(config, options, identity.incarnation, nonce).unwrap();
        let nonce = *import.nonce();
        let mut taken = Vec::new();
        let (_, lost) = self.sender.give(&nonce, cookie, |socket, parcel| {
            transfer(socket, &mut |name| import.take(share(socket, site.process), name, parcel))?;
            taken.push(end_of(socket));
            Ok(())
        });
        Successor { site, identity, import, listener: self.listener, taken, lost }
    }
}

/// The `transfer` of [`Export::give`] without a fault.
pub(super) fn faithfully(socket: &SimSocket, take: Take<'_>) -> Result<(), HandOffError> {
    take(&cookie(socket))
}

impl Successor<'_> {
    pub(super) fn has_refused_a_link(&self) -> bool {
        self.lost.iter().any(|error| matches!(error, HandOffError::Refused(_)))
    }

    /// Takes over the listener, and starts the shards.
    pub(super) fn start(self, resolver: Resolver) -> Vec<ShardThread> {
        let Self { site, identity, import, listener, .. } = self;
        site.network.lock().pass_listener(site.host, site.process);
        site.start_with(identity, |drivers| import.into_shards(resolver, listener, drivers)).unwrap()
    }
}
