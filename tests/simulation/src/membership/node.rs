//! [`Node`]: one process, with one shard.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::{Nonce, Peer};
use replink_sim::Random;
use replink_sim::internals::driver::{SimDriver, SimListener, SimSocket};
use replink_sim::internals::network::{DriverId, EndId, HostId, Identity, Network, ProcessId, SECOND};
use replink_transport::config::Config;
use replink_transport::driver::Token;
use replink_transport::membership::{JoinRequest, MembershipEvent};
use replink_transport::node::{
    Event, Handle, NodeOptions, Resolver, Shard, SimulatedExport, SimulatedImport, with_drivers,
};

/// How long a successor waits for the links.
const EXPORT_MAX: u64 = 4 * SECOND;

/// An event that matters to the embedder or to a rule.
#[derive(Debug)]
pub(super) enum Input {
    Up(Peer),
    /// A link to this replica has gone down, or was renewed.
    Ended(ReplicaId),
    /// A peer has sent the first entries of the log, this many.
    Entries(usize),
    Join(JoinRequest),
    Membership(MembershipEvent),
    Rejected(SocketAddr),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: ProcessId,
    pub(super) host: HostId,
    pub(super) handle: Handle<SimSocket>,
    /// Until when the shard's thread is busy with something else.
    pub(super) busy_until: u64,
    shard: Shard<SimDriver>,
    driver: DriverId,
    network: Network,
    timeout: u64,
    /// The links and the listener on their way to a successor, and when it stops waiting for them.
    export: Option<(SimulatedExport<SimSocket>, SimListener, u64)>,
}

impl Node {
    /// Starts a process that has no predecessor.
    pub(super) fn start(
        network: &Network,
        (id, host): (ProcessId, HostId),
        config: Config,
        options: NodeOptions,
    ) -> Self {
        let identity = Identity::new(options.replica, id);
        network.lock().identify(id, identity);
        network.lock().down_hosts.retain(|&down| down != host);
        let listener = SimListener::new(network, host, id);
        Self::new(network, (id, host), |resolver, drivers| {
            with_drivers(config, options, identity.incarnation, resolver, listener, drivers).unwrap()
        })
    }

    fn new(
        network: &Network,
        (id, host): (ProcessId, HostId),
        start: impl FnOnce(Resolver, Vec<SimDriver>) -> Vec<Shard<SimDriver>>,
    ) -> Self {
        let driver = SimDriver::new(network, host, id);
        let driver_id = driver.id();
        let shard = start(Arc::new(|_, _| unreachable!("rosters have no names")), vec![driver]).remove(0);
        let (handle, network) = (shard.handle(), network.clone());
        Self { id, host, handle, busy_until: 0, shard, driver: driver_id, network, timeout: 0, export: None }
    }

    /// Returns when [`Node::poll`] must be called next.
    pub(super) fn due(&self, now: u64) -> u64 {
        if self.network.lock().is_due(self.driver) { now } else { self.timeout }.max(self.busy_until)
    }

    /// Polls the shard once, and logs its events.
    pub(super) fn poll(&mut self) -> Vec<Input> {
        let mut inputs = Vec::new();
        let note = |what: std::fmt::Arguments<'_>| {
            self.network.lock().note(format_args!(
                "{:?}, replica {}: {what}",
                self.host,
                self.handle.replica()
            ));
        };
        let mut events = self.shard.poll(Some(Duration::ZERO)).unwrap();
        while let Some(event) = events.next() {
            inputs.push(match event {
                Event::Up(up) => {
                    note(format_args!("{} up: {} at {}", up.link, up.peer.replica, up.address));
                    Input::Up(up.peer)
                }
                Event::Down(down) => {
                    note(format_args!("{} down: {} -- {}", down.link, down.peer.replica, down.reason));
                    Input::Ended(down.peer.replica)
                }
                Event::Renewed { link, peer, by, .. } => {
                    note(format_args!("{link} renewed by {by}"));
                    Input::Ended(peer)
                }
                Event::Frame { frame, .. } => Input::Entries(frame.header().reserved_command[0].into()),
                Event::Join(request) => {
                    note(format_args!(
                        "{} asks to join as {}",
                        request.member().address,
                        request.member().id
                    ));
                    Input::Join(request)
                }
                Event::Membership(event) => {
                    note(format_args!("{} -- {event}", event.kind()));
                    Input::Membership(event)
                }
                Event::Rejected(refusal) => Input::Rejected(refusal.address),
                _ => continue,
            });
        }
        inputs
    }

    /// Sets the time of the next poll. This must follow a poll, and any use of the handle.
    pub(super) fn schedule(&mut self) {
        let timeout = self.shard.timeout().map(|timeout| u64::try_from(timeout.as_nanos()).unwrap());
        self.timeout = timeout.map_or(u64::MAX, |timeout| self.network.lock().now() + timeout);
    }

    /// Sends the first `count` entries of the log. If the link fails, the next one to come up carries them.
    pub(super) fn send_entries(&self, peer: ReplicaId, count: usize) {
        let mut header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, 0);
        header.reserved_command[0] = u8::try_from(count).unwrap();
        let _ = self.handle.send((peer, 0), &header, Vec::new());
    }

    /// Returns the peer and this node's end of each link.
    pub(super) fn links(&self) -> Vec<(ReplicaId, EndId)> {
        let (links, state) = (self.handle.stats().links, self.network.lock());
        links
            .iter()
            .filter_map(|link| Some((link.peer.replica, state.end_of(self.id, Token(link.link.0))?)))
            .collect()
    }

    pub(super) fn check_invariants(&self) {
        self.shard.check_invariants();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.shard.is_stopped()
    }

    pub(super) fn is_handing_off(&self) -> bool {
        self.export.is_some()
    }

    pub(super) fn begin_hand_off(&mut self) {
        let listener = SimListener::share(&self.network, self.host).unwrap();
        let until = self.network.lock().now() + EXPORT_MAX;
        self.export = Some((self.handle.simulate_hand_off().unwrap(), listener, until));
    }

    /// Returns whether it is time for [`Node::transfer`].
    pub(super) fn is_exported(&self, now: u64) -> bool {
        self.export.as_ref().is_some_and(|(sender, _, until)| sender.is_complete() || *until <= now)
    }

    /// Passes the links and the listener to a new process, and returns it.
    pub(super) fn transfer(
        &mut self,
        id: ProcessId,
        config: Config,
        options: NodeOptions,
        random: &mut Random,
    ) -> Self {
        let (sender, listener, _) = self.export.take().unwrap();
        let identity = self.network.lock().identity(self.id);
        self.network.lock().identify(id, identity);
        let nonce = Nonce::new(random.array()).unwrap();
        let mut import = SimulatedImport::new(config, options, identity.incarnation, nonce).unwrap();
        let nonce = *import.nonce();
        sender.give(&nonce, SimSocket::name, |socket, parcel| {
            import.take(socket.share(id), &socket.name(), parcel)
        });
        self.network.lock().pass_listener(self.host, id);
        self.timeout = 0; // A simulated export does not wake the shard when it ends.
        let start = |resolver, drivers| import.into_shards(resolver, listener, drivers).unwrap();
        Self::new(&self.network, (id, self.host), start)
    }
}
