//! A replica: its listener, its links to all others, and the shards that share the work.
//!
//! [`Node::bind`] opens the port; [`Node::into_shards`] gives one [`Shard`] for each of the
//! embedder's threads. Whoever polls a shard gets its [`Event`]s: links that come up, their frames,
//! and links that go down. Any thread sends on any link, through a shard or a [`Handle`].
//!
//! ```no_run
//! use std::time::Duration;
//! use replink_transport::config::Config;
//! use replink_transport::frame::ReplicaId;
//! use replink_transport::node::{Event, Node, NodeOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config::load("cluster.toml")?;
//! let node = Node::bind(config, NodeOptions::new(ReplicaId(0)))?;
//! for mut shard in node.into_shards(2)? {
//!     std::thread::spawn(move || -> std::io::Result<()> {
//!         while !shard.is_stopped() {
//!             let mut events = shard.poll(Some(Duration::from_secs(1)))?;
//!             while let Some(event) = events.next() {
//!                 if let Event::Frame { peer, frame, .. } = event {
//!                     println!("{} from replica {peer}", frame.header().command);
//!                 }
//!             }
//!         }
//!         Ok(())
//!     });
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The embedder's threads do all the work. The only ones that are started here look up names of replicas, one for each
//! name and for as long as that takes, since a name server may take its time; and one pings the peers while an
//! embedder works on an event of shard 0 for longer than `heartbeat_interval` ([`NodeOptions::busy_max`]).

mod bind;
#[cfg_attr(
    not(all(feature = "hand-off", target_os = "linux")),
    allow(dead_code, reason = "only a hand-over collects links")
)]
mod collector;
mod control;
mod event;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
mod hand_off;
mod handle;
mod lane;
mod link;
mod liveness;
#[cfg_attr(
    not(all(feature = "hand-off", target_os = "linux")),
    allow(dead_code, reason = "only a hand-over sends all messages")
)]
mod mailbox;
#[cfg(all(test, loom))]
mod orders;
mod preflight;
mod settings;
mod shard;
#[cfg_attr(
    not(all(feature = "hand-off", target_os = "linux")),
    allow(dead_code, reason = "only a hand-over uses all of it")
)]
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod wait;

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_handshake::Peer;
use thiserror::Error;

use crate::config::{Config, DriverChoice, UnusableConfig};
use crate::driver::poll::{PollDriver, Poller};
use crate::driver::{Driver, SystemDriver};
use crate::memory::FrameMemory;
use crate::mesh::CommandPolicy;
use crate::security::SecurityStatus;
use crate::{CipherSpeed, EndpointError, EntropyError, Link, incarnation};
use collector::InheritedLinks;
use control::Control;
use control::resolver::system_resolver;
use link::OpenLink;
use mailbox::Mailboxes;
use settings::Settings;
use shared::Shared;

pub use control::resolver::{Resolver, ResolverAnswer};
pub use event::{Event, LinkDown, LinkUp, Refusal, RejectedBy, Reloaded, Unreachable, Warning};
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub use hand_off::{HandOverError, HandedOver, Relay, Surrender, TakeOverError};
pub use handle::{Handle, LinkSender, To, WhenRoom, WhenUp};
pub use preflight::{AddressMismatch, check_own_address};
pub use settings::ReloadError;
pub use shard::{Events, Shard};
pub use stats::{EndedStats, Histogram, InboundStats, LinkStats, NodeStats, PeerStats, ShardStats};
pub use wait::WaitError;

/// What the embedder says of a node, besides its configuration.
///
/// ```
/// use std::time::Duration;
/// use replink_transport::frame::{Command, ReplicaId};
/// use replink_transport::mesh::{CommandPolicy, Role};
/// use replink_transport::node::{NodeOptions, Placement};
///
/// let options = NodeOptions::new(ReplicaId(0))
///     .release(7)
///     .placement(Placement::ByPeer)
///     .commands(CommandPolicy::default().deny(Role::Standby, Command::PREPARE))
///     .busy_max(Duration::from_secs(5));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Which replica it is.
    pub replica: ReplicaId,
    /// The embedder's software release, as the handshake tells it; `None` for [`Config::release`].
    pub release: Option<u32>,
    /// Which shard gets a link.
    pub placement: Placement,
    /// What each role may send.
    pub commands: CommandPolicy,
    /// For how long the embedder may work on one event of shard 0, and the links stay up all the same: pings go out
    /// meanwhile. Who works longer is taken for dead by its peers after `heartbeat_timeout`. Zero lets them say so
    /// after that alone. Work on other shards ends no link, as shard 0 pings for all.
    pub busy_max: Duration,
    /// Where received frames are to lie: see [`FrameMemory`].
    pub memory: Option<Arc<dyn FrameMemory>>,
}

/// The default of [`NodeOptions::busy_max`].
pub const BUSY_MAX: Duration = Duration::from_secs(30);

impl NodeOptions {
    /// Replica `replica` with the release of its configuration, links round-robin, every role may send
    /// everything.
    pub fn new(replica: ReplicaId) -> Self {
        Self {
            replica,
            release: None,
            placement: Placement::default(),
            commands: CommandPolicy::default(),
            busy_max: BUSY_MAX,
            memory: None,
        }
    }

    /// The same with this release, whatever the configuration says.
    pub fn release(self, release: u32) -> Self {
        Self { release: Some(release), ..self }
    }

    /// The same with another placement.
    pub fn placement(self, placement: Placement) -> Self {
        Self { placement, ..self }
    }

    /// The same with another policy.
    pub fn commands(self, commands: CommandPolicy) -> Self {
        Self { commands, ..self }
    }

    /// The same with received frames in memory of the embedder's.
    pub fn memory(self, memory: Arc<dyn FrameMemory>) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// The same where the embedder may work on one event for this long.
    pub fn busy_max(self, busy_max: Duration) -> Self {
        Self { busy_max, ..self }
    }
}

/// A replica that listens, and does nothing yet.
///
/// ```no_run
/// # use replink_transport::config::Config;
/// # use replink_transport::frame::ReplicaId;
/// # use replink_transport::node::{Node, NodeOptions};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::bind(Config::load("cluster.toml")?, NodeOptions::new(ReplicaId(0)))?;
/// println!("listening on {}", node.local_address());
/// for shard in node.into_shards(2)? {
///     // Give each one to a thread of its own, which polls it.
/// }
/// # Ok(())
/// # }
/// ```
pub struct Node {
    settings: Settings,
    options: NodeOptions,
    resolver: Resolver,
    listener: TcpListener,
    address: SocketAddr,
    taken: InheritedLinks,
}

/// Why there is no node.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum BindError {
    /// The configuration has mistakes, or describes no such replica.
    #[error(transparent)]
    Config(#[from] UnusableConfig),
    /// The operating system gives no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// Its address can't be listened on.
    #[error("can't listen on {address}: {source}{}", advice(source))]
    Listen {
        /// As the configuration says it.
        address: String,
        /// What the system says.
        source: io::Error,
    },
}

/// What else to say of an address that can't be listened on.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "; this machine has no such address: where peers reach it by another one than its own, set listen"
        }
        _ => "",
    }
}

impl Node {
    /// Opens the port of a replica. If its own address is a name, looks that up, and waits for it; names of other
    /// replicas are looked up when the shards are polled, and nobody waits for them. Where the port is in use this
    /// waits two seconds for it to become free: the process before may have been killed just now.
    ///
    /// # Errors
    ///
    /// [`BindError`].
    pub fn bind(config: Config, options: NodeOptions) -> Result<Self, BindError> {
        let replica = options.replica;
        let settings = Settings::new(config, &options, incarnation()?)?;
        let listen = settings.config.listen_address(replica);
        let listen = listen.ok_or_else(|| UnusableConfig::from(EndpointError::UnknownReplica(replica)))?;
        let failed = |source| BindError::Listen { address: listen.to_string(), source };
        let found: Vec<SocketAddr> = listen.to_socket_addrs().map_err(failed)?.collect();
        for warning in SecurityStatus::of_own_name(&settings.config, listen, &found) {
            tracing::warn!(%replica, "{warning}");
        }
        let listener = bind::bind(&found, replica).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self::on(settings, options, listener, address))
    }

    /// The same on a port that is open already, whatever the configuration says of where to listen:
    /// for a listener that came from a supervisor or a predecessor.
    ///
    /// # Errors
    ///
    /// [`BindError`].
    pub fn with_listener(
        config: Config,
        options: NodeOptions,
        listener: TcpListener,
    ) -> Result<Self, BindError> {
        let settings = Settings::new(config, &options, incarnation()?)?.listening_elsewhere();
        let failed = |source| BindError::Listen { address: "the listener that was given".to_owned(), source };
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self::on(settings, options, listener, address))
    }

    fn on(settings: Settings, options: NodeOptions, listener: TcpListener, address: SocketAddr) -> Self {
        let replica = settings.endpoint.local().replica;
        tracing::info!(%replica, %address, "listening");
        SecurityStatus::of(&settings.config, Some(replica)).log(replica);
        let resolver = system_resolver();
        Self { settings, options, resolver, listener, address, taken: InheritedLinks::default() }
    }

    /// Where it listens.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Splits the work into `shards` parts, at least one. From here on each has to be polled.
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors or threads; where `cluster.link.driver` is `"io_uring"`, also why
    /// that can't be used.
    pub fn into_shards(self, shards: usize) -> io::Result<Vec<Shard>> {
        let link = &self.settings.config.link;
        let drivers = SystemDriver::choose(link.driver, link.busy_poll, shards.max(1))?;
        let driver = drivers.first().map_or("none", SystemDriver::name);
        tracing::info!(replica = %self.settings.endpoint.local().replica, driver, shards = drivers.len(), "starting");
        self.into_shards_on(drivers)
    }

    /// The same where something else waits for the links, such as a runtime that waits for everything on its thread: a
    /// poller for each shard.
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors, and where `cluster.link.driver` is `"io_uring"`, which waits by itself.
    pub fn into_shards_by<P: Poller>(self, pollers: Vec<P>) -> io::Result<Vec<Shard<PollDriver<P>>>> {
        let link = &self.settings.config.link;
        if link.driver == DriverChoice::IoUring {
            let reason = "cluster.link.driver is \"io_uring\", but here the program's runtime waits for the links; \
                          set it to \"auto\" or \"poll\"";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let replica = self.settings.endpoint.local().replica;
        if !link.busy_poll.is_zero() {
            tracing::warn!(%replica, "cluster.link.busy_poll has no effect: the program's runtime waits for the links");
        }
        tracing::info!(%replica, driver = "runtime", shards = pollers.len(), "starting");
        self.into_shards_on(pollers.into_iter().map(PollDriver::on).collect())
    }

    /// The same on drivers that were made before, one for each shard.
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors.
    pub fn into_shards_on<D>(self, drivers: Vec<D>) -> io::Result<Vec<Shard<D>>>
    where
        D: Driver<Socket = Link, Listener = TcpListener>,
    {
        let Self { settings, options, resolver, listener, mut taken, .. } = self;
        let busy_max = options.busy_max;
        // A second handle, to be given to another process.
        let second = listener.try_clone()?;
        let taken = std::mem::take(&mut taken.0);
        let shards = assemble(settings, options, resolver, listener, taken, drivers)?;
        if let Some(shard) = shards.first() {
            let shared = &shard.handle().shared;
            shared.set_listener(second);
            if !busy_max.is_zero() {
                liveness::spawn_keepalive(Arc::downgrade(shared), busy_max)?;
            }
            if shared.settings().config.can_seal() {
                measure_cipher(shared.replica);
            }
        }
        Ok(shards)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.address).finish_non_exhaustive()
    }
}

/// The shards of a node on drivers of one's own, one for each shard: for simulations. `incarnation`
/// is the random number of the process (section 2), and names of replicas are looked up by `resolver`.
///
/// # Errors
///
/// [`BindError`].
pub fn with_drivers<D: Driver>(
    config: Config,
    options: NodeOptions,
    incarnation: u64,
    resolver: Resolver,
    listener: D::Listener,
    drivers: Vec<D>,
) -> Result<Vec<Shard<D>>, BindError> {
    let settings = Settings::new(config, &options, incarnation)?;
    assemble(settings, options, resolver, listener, Vec::new(), drivers)
        .map_err(|source| BindError::Listen { address: "the driver's listener".to_owned(), source })
}

/// Logs what sealing costs here: no configuration says so.
fn measure_cipher(replica: ReplicaId) {
    let speed = CipherSpeed::measure(Instant::now);
    tracing::info!(%replica, cipher = CipherSpeed::CIPHER, %speed, "measured the cipher of sealed links");
    if let Some(slow) = speed.warning() {
        tracing::warn!(%replica, "{slow}");
    }
}

fn assemble<D: Driver>(
    settings: Settings,
    options: NodeOptions,
    resolver: Resolver,
    listener: D::Listener,
    taken: Vec<OpenLink<D::Socket>>,
    mut drivers: Vec<D>,
) -> io::Result<Vec<Shard<D>>> {
    let Some(first) = drivers.first_mut() else { return Ok(Vec::new()) };
    let epoch = first.now();
    let mailboxes = Arc::new(Mailboxes::new(drivers.iter().map(Driver::waker)));
    let shared = Arc::new(Shared::new(settings, options.memory, mailboxes, epoch));
    let mut control = None;
    if let Some(first) = drivers.first_mut() {
        control =
            Some(Control::new(Arc::clone(&shared), options.placement, resolver, listener, taken, first)?);
    }
    let shards = drivers.into_iter().enumerate();
    Ok(shards.map(|(index, driver)| Shard::new(index, driver, Arc::clone(&shared), control.take())).collect())
}

/// Which shard gets a new link. It can be moved later.
///
/// With more than one lane, lane *i* goes to shard *i* modulo the number of shards, so that each
/// shard has a link of its own to each peer; only a [`Placement::Function`] overrules that.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Placement {
    /// To the shard that has the fewest. A link that is made in the place of another one stays on its shard.
    #[default]
    Balanced,
    /// All links of a peer go to the same shard: its id modulo the number of shards.
    ByPeer,
    /// What the function says, modulo the number of shards.
    Function(Arc<dyn Fn(&Peer) -> usize + Send + Sync>),
}

impl Placement {
    /// The shard for a link with `peer`, where `balanced` says which one it would be by what there is.
    pub(super) fn shard(
        &self,
        peer: &Peer,
        lanes: u16,
        shards: usize,
        balanced: impl FnOnce() -> usize,
    ) -> usize {
        let place = match self {
            Self::Function(function) => function(peer),
            _ if lanes > 1 => usize::from(peer.lane),
            Self::ByPeer => usize::from(peer.replica.0),
            Self::Balanced => balanced(),
        };
        place % shards
    }
}

impl fmt::Debug for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Balanced => "Balanced",
            Self::ByPeer => "ByPeer",
            Self::Function(_) => "Function",
        })
    }
}
