//! Runs complete nodes on loopback. The test polls them itself, so it needs no threads or sleeps.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::DialTarget;
use replink_transport::blocking;
use replink_transport::config::{Address, Config};
use replink_transport::exchange::DialFailure;
use replink_transport::mesh::{DownReason, LinkId, Loss};
use replink_transport::node::{
    Event, Handle, LinkDown, LinkUp, Node, NodeOptions, Refusal, Shard, Unreachable, Warning,
};
use replink_transport::{Endpoint, Link, OwnedFrame};

use crate::drivers;
use crate::links::{AUTH, NoSources, PLAIN_PEERS};
use crate::raw_peer::RawLink;
use crate::timeouts::timed_out;
use crate::watchdog::{TEST_TIME_MAX, test_deadline};

/// The timeout of each poll of a shard.
const POLL: Duration = Duration::from_millis(1);

/// `[cluster.link]` settings for fast reconnects.
pub const FAST_RECONNECT: &str = "reconnect_min = \"5ms\"\nreconnect_max = \"50ms\"\n";

/// Returns `[cluster.link]` settings for heartbeats, with the times in milliseconds.
pub fn heartbeats(interval: u32, timeout: u32) -> String {
    format!("heartbeat_interval = \"{interval}ms\"\nheartbeat_timeout = \"{timeout}ms\"\n")
}

/// The network of a test cluster: one bound loopback listener per replica, and configurations that use them.
///
/// The listeners outlive the nodes, so a replica can restart without losing its port.
#[derive(Debug)]
pub struct ClusterFixture {
    addresses: Vec<SocketAddr>,
    listeners: Vec<Option<TcpListener>>,
    extra: String,
}

/// An owned copy of a node's [`Event`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a test stores few events")]
pub enum Seen {
    /// A link is up.
    Up(LinkUp),
    /// A frame arrived, with its link, peer and lane.
    Frame(LinkId, ReplicaId, u16, OwnedFrame),
    /// A link is down.
    Down(LinkDown),
    /// A handshake was rejected.
    Rejected(Refusal),
    /// A peer can't be reached.
    Unreachable(Unreachable),
    /// The node emitted a warning.
    Warning(Warning),
    /// The first link was renewed, and the second replaces it.
    Renewed(LinkId, LinkId),
    /// A full send queue has drained.
    Drained(LinkId),
    /// A shard adopted a link from another shard.
    Moved(LinkId),
    /// A reloaded configuration took effect.
    Reloaded,
    /// A shard stopped.
    Stopped,
}

impl ClusterFixture {
    /// Binds a port for each replica. `extra` is appended to every `[[cluster.nodes]]` table.
    pub fn new(replicas: u8, extra: &str) -> Self {
        let listeners: Vec<_> =
            (0..replicas).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()).collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        Self { addresses, listeners: listeners.into_iter().map(Some).collect(), extra: extra.to_owned() }
    }

    /// Builds the cluster's configuration from the contents of `[cluster.auth]` and `[cluster.link]`.
    pub fn config(&self, auth: &str, link: &str) -> Config {
        self.roster(auth, link, |_| Some(&self.extra))
    }

    /// Like [`Self::config`], but `extra` returns the additional lines of each replica's table, or `None` to
    /// leave that replica off the roster.
    pub fn roster<'a>(&self, auth: &str, link: &str, extra: impl Fn(u8) -> Option<&'a str>) -> Config {
        let nodes = (0..self.replicas()).filter_map(|id| {
            let (address, extra) = (self.address(id), extra(id)?);
            Some(format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n{extra}\n"))
        });
        let nodes: String = nodes.collect();
        let text =
            format!("[cluster]\nname = \"orders\"\n[cluster.auth]\n{auth}\n[cluster.link]\n{link}\n{nodes}");
        Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
    }

    /// Returns the number of replicas.
    pub fn replicas(&self) -> u8 {
        u8::try_from(self.addresses.len()).unwrap()
    }

    /// Returns the listen address of `replica`.
    pub fn address(&self, replica: u8) -> SocketAddr {
        self.addresses[usize::from(replica)]
    }

    /// Builds an endpoint for the blocking driver that acts as `replica` with this `incarnation`. It offers
    /// every protection, and requires none.
    pub fn endpoint(&self, replica: u8, incarnation: u64) -> Endpoint {
        self.config(AUTH, PLAIN_PEERS).endpoint(ReplicaId(replica), 7, incarnation).unwrap()
    }

    /// Opens a raw connection to `replica` from the loopback address 127.0.0.`from`.
    pub fn raw(&self, replica: u8, from: u8) -> RawLink {
        RawLink(connect_from(from, self.address(replica)))
    }

    /// Dials `replica` with the blocking driver, from the loopback address 127.0.0.`from`.
    ///
    /// # Errors
    ///
    /// [`DialFailure`] if the handshake fails.
    pub fn dial(
        &self,
        endpoint: &Endpoint,
        replica: u8,
        from: u8,
    ) -> Result<(blocking::Sender, blocking::Receiver), DialFailure> {
        let link = Link::new(connect_from(from, self.address(replica))).unwrap();
        let dialed =
            blocking::initiate(link, endpoint, DialTarget::new(ReplicaId(replica)), test_deadline())?;
        Ok(blocking::open(dialed, endpoint.outbound_limits()).unwrap())
    }

    /// Returns a duplicate of the listener of `replica`.
    pub fn listener(&self, replica: u8) -> TcpListener {
        self.listeners[usize::from(replica)].as_ref().unwrap().try_clone().unwrap()
    }

    /// Drops the listener of `replica`. The port closes once no node holds a duplicate.
    pub fn close(&mut self, replica: u8) {
        self.listeners[usize::from(replica)] = None;
    }
}

/// A node under test, and the events that it has emitted.
#[derive(Debug)]
pub struct Replica {
    /// The replica id.
    pub id: ReplicaId,
    /// The node's shards, by index.
    pub shards: Vec<Shard>,
    /// The events of all shards, in the order in which they were polled.
    pub seen: Vec<Seen>,
}

impl Replica {
    /// Starts the replica that `options` names, on its own port. It runs only while it is polled, and
    /// otherwise appears dead to its peers.
    pub fn start(fixture: &ClusterFixture, config: Config, options: NodeOptions, shards: usize) -> Self {
        let port = options.replica.0;
        Self::start_at(fixture, port, config, options, shards)
    }

    /// Like [`Self::start`], but listens on the port of replica `port`.
    pub fn start_at(
        fixture: &ClusterFixture,
        port: u8,
        config: Config,
        options: NodeOptions,
        shards: usize,
    ) -> Self {
        let id = options.replica;
        let options = options.busy_max(Duration::ZERO);
        let node = Node::with_listener(config, options, fixture.listener(port)).unwrap();
        Self::of(id, drivers::shards(node, shards))
    }

    /// Wraps existing shards.
    pub fn of(id: ReplicaId, shards: Vec<Shard>) -> Self {
        Self { id, shards, seen: Vec::new() }
    }

    /// Returns the node's thread-safe handle.
    pub fn handle(&self) -> Handle {
        self.shards[0].handle()
    }

    /// Polls every shard once.
    pub fn poll(&mut self, timeout: Duration) {
        for shard in 0..self.shards.len() {
            self.poll_shard(shard, timeout);
        }
    }

    /// Polls one shard once.
    pub fn poll_shard(&mut self, shard: usize, timeout: Duration) {
        let mut events = self.shards[shard].poll(Some(timeout)).unwrap();
        while let Some(event) = events.next() {
            self.seen.push(match event {
                Event::Up(up) => Seen::Up(up),
                Event::Frame { link, peer, lane, frame } => Seen::Frame(link, peer, lane, frame.into_owned()),
                Event::Down(down) => Seen::Down(down),
                Event::Rejected(refusal) => Seen::Rejected(refusal),
                Event::Warning(warning) => Seen::Warning(warning),
                Event::Renewed { link, by, .. } => Seen::Renewed(link, by),
                Event::Drained { link, .. } => Seen::Drained(link),
                Event::Adopted { link, .. } => Seen::Moved(link),
                Event::Unreachable(unreachable) => Seen::Unreachable(unreachable),
                Event::Reloaded(_) => Seen::Reloaded,
                Event::Stopped => Seen::Stopped,
                _ => continue,
            });
        }
    }

    /// Returns the number of links that are up.
    pub fn links(&self) -> usize {
        self.handle().stats().links.len()
    }

    /// Returns the link-down events so far.
    pub fn downs(&self) -> impl Iterator<Item = &LinkDown> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Down(down) => Some(down),
            _ => None,
        })
    }

    /// Returns the link-up events so far.
    pub fn ups(&self) -> impl Iterator<Item = &LinkUp> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Up(up) => Some(up),
            _ => None,
        })
    }

    /// Returns the frames received so far, each with its peer and lane.
    pub fn frames(&self) -> impl Iterator<Item = (ReplicaId, u16, &OwnedFrame)> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Frame(_, peer, lane, frame) => Some((*peer, *lane, frame)),
            _ => None,
        })
    }

    /// Returns the warnings so far, without those about an absent peer, which a slow machine causes.
    pub fn warnings(&self) -> impl Iterator<Item = &Warning> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Warning(warning) => Some(warning).filter(|warning| warning.kind() != "peer_absent"),
            _ => None,
        })
    }

    /// Counts the events that match `predicate`.
    pub fn count(&self, predicate: impl Fn(&Seen) -> bool) -> usize {
        self.seen.iter().filter(|seen| predicate(seen)).count()
    }

    /// Returns the rejected handshakes so far.
    pub fn refusals(&self) -> impl Iterator<Item = &Refusal> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Rejected(refusal) => Some(refusal),
            _ => None,
        })
    }
}

/// Starts all replicas of `fixture`, each with the same configuration.
pub fn start_all(fixture: &ClusterFixture, auth: &str, link: &str, shards: usize) -> Vec<Replica> {
    let start = |id| {
        let options = NodeOptions::new(ReplicaId(id)).release(7);
        Replica::start(fixture, fixture.config(auth, link), options, shards)
    };
    (0..fixture.replicas()).map(start).collect()
}

/// Starts three replicas with `shards` shards each, and waits until all links are up.
pub fn connected(shards: usize, link: &str) -> (ClusterFixture, Vec<Replica>) {
    let fixture = ClusterFixture::new(3, "");
    let mut replicas = start_all(&fixture, AUTH, &format!("{FAST_RECONNECT}{link}"), shards);
    let lanes = fixture.config(AUTH, link).link.lanes;
    poll_until(&mut replicas, "all are connected", |replicas| {
        replicas.iter().all(|replica| replica.ups().count() == 2 * usize::from(lanes))
    });
    (fixture, replicas)
}

/// Sets up the replacement of a replica. Returns replicas 0 and 1, which are linked, followed by a second
/// instance of replica 1 at another address. The returned configuration has that other address.
pub fn replaced() -> (ClusterFixture, Vec<Replica>, Config) {
    let fixture = ClusterFixture::new(3, "");
    let config = fixture.roster(AUTH, FAST_RECONNECT, |id| (id < 2).then_some(""));
    let mut moved = config.clone();
    moved.nodes[1].address = Address::Ip(fixture.address(2));
    let start = |id, config: &Config, port| {
        Replica::start_at(&fixture, port, config.clone(), NodeOptions::new(ReplicaId(id)), 1)
    };
    let mut replicas = vec![start(0, &config, 0), start(1, &config, 1), start(1, &moved, 2)];
    poll_until(&mut replicas, "replicas 0 and 1 are linked", |all| {
        all[0].links() == 1 && all[1].links() == 1
    });
    (fixture, replicas, moved)
}

/// Polls all replicas until `done` returns true. `what` describes the condition.
///
/// # Panics
///
/// If the condition does not hold within half of [`TEST_TIME_MAX`].
pub fn poll_until(replicas: &mut [Replica], what: &str, mut done: impl FnMut(&mut [Replica]) -> bool) {
    poll_until_dyn(replicas, what, &mut done);
}

/// Takes a trait object, so that this loop is not compiled again for each caller.
fn poll_until_dyn(replicas: &mut [Replica], what: &str, done: &mut dyn FnMut(&mut [Replica]) -> bool) {
    let deadline = Instant::now() + TEST_TIME_MAX / 2;
    while !done(replicas) {
        if Instant::now() >= deadline {
            timed_out(format_args!("waited {:?} until {what}\n{replicas:#?}", TEST_TIME_MAX / 2));
        }
        for replica in &mut *replicas {
            replica.poll(POLL);
        }
    }
}

/// Calls [`timed_out`] if one of the replicas has lost a link to `heartbeat_timeout`.
#[track_caller]
pub fn expect_no_link_timeout(replicas: &[Replica]) {
    for down in replicas.iter().flat_map(Replica::downs) {
        if matches!(down.reason, DownReason::Lost(Loss::Silent(_) | Loss::TimedOut)) {
            timed_out(down.reason);
        }
    }
}

/// Runs `work` on another thread, polls all replicas until it finishes, and returns its result.
pub fn poll_while<T: Send>(replicas: &mut [Replica], work: impl FnOnce() -> T + Send) -> T {
    let mut result = None;
    poll_while_dyn(replicas, Box::new(|| result = Some(work())));
    result.unwrap()
}

/// Takes a box, so that the start of a thread is not compiled again for each caller.
fn poll_while_dyn(replicas: &mut [Replica], work: Box<dyn FnOnce() + Send + '_>) {
    thread::scope(|scope| {
        let thread = scope.spawn(work);
        poll_until(replicas, "the helper thread has finished", |_| thread.is_finished());
        thread.join().unwrap_or_else(|panic| resume_unwind(panic));
    });
}

/// Connects from the loopback address 127.0.0.`from`, with read and write timeouts.
///
/// Unless `from` is 1, the test must first ask [`skip`](crate::skip) whether the machine has that address.
pub fn connect_from(from: u8, to: SocketAddr) -> TcpStream {
    connect_from_address(Ipv4Addr::new(127, 0, 0, from).into(), to)
}

/// Like [`connect_from`], from any local address.
pub fn connect_from_address(from: IpAddr, to: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(from, 0).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
    socket.set_write_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
    socket.into()
}

/// Builds the header of a Prepare frame with this view and a body of `body` bytes.
pub fn prepare(view: u32, body: usize) -> GenericHeader {
    let mut header = GenericHeader::new(replink_handshake::cluster_id("orders"), Command::PREPARE, body);
    header.view = view.into();
    header
}
