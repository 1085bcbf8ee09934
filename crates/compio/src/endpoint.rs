//! [`LinkEndpoint`], which authenticates streams.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{fmt, io};

use compio::net::{TcpSocket, TcpStream};
use compio::time::{timeout, timeout_at};
use replink_transport::config::UnusableConfig;
use replink_transport::exchange::{
    AcceptFailure, Accepted, Accepting, DialFailure, Dialing, Exchange, Step, StreamError, VersionOneKeys,
    Want,
};
use replink_transport::frame::Version;
use replink_transport::gate::{Gate, Slot};
use replink_transport::handshake::{Authenticated, Availability, DialTarget};
use replink_transport::memory::FrameMemory;
use replink_transport::mesh::PROBE_LANE;
use replink_transport::node::ReloadError;
use replink_transport::{Config, ReplicaId, connecting, fresh};

use crate::exchange::drive;
use crate::settings::{Current, Settings};
use crate::turns::next_turn;
use crate::{AsyncLink, Duplex};

/// Authenticates the connections of one replica, and turns them into links.
///
/// Create one for the process, and give each thread a clone. All clones share the configuration, and the count of
/// connections that have not authenticated yet.
///
/// The server decides which links exist. The replica with the lower id dials ([H-1](crate::transport::protocol#h-1)),
/// and dials again when a link has ended. A newly accepted link replaces any older one to the same
/// [replica and lane](AsyncLink::peer), because the peer has given that one up.
///
/// `cluster.auth.handshake_timeout` bounds each call. Dropping a call closes its connection. The calls panic outside a
/// compio runtime.
#[derive(Clone)]
pub struct LinkEndpoint {
    settings: Current,
    gate: Arc<Mutex<Gate>>,
    version_one_keys: Arc<VersionOneKeys>,
    memory: Option<Arc<dyn FrameMemory>>,
}

impl LinkEndpoint {
    /// Creates the endpoint of `replica`, and logs the configuration's warnings through `tracing`.
    ///
    /// `incarnation` is the [random number](replink_transport::incarnation) that this process drew at start.
    ///
    /// # Errors
    ///
    /// Returns [`UnusableConfig`] if this replica cannot run with `config`.
    pub fn new(config: &Config, replica: ReplicaId, incarnation: u64) -> Result<Self, UnusableConfig> {
        let settings = Settings::new(config, replica, incarnation)?;
        let gate = Gate::new(settings.terms.clone(), settings.addresses.iter().copied());
        Ok(Self {
            settings: Current::new(settings),
            gate: Arc::new(Mutex::new(gate)),
            version_one_keys: Arc::default(),
            memory: None,
        })
    }

    /// Makes the links of this value receive large frames into `memory`, such as an
    /// [`OwnMemory`](replink_transport::memory::OwnMemory).
    pub fn with_memory(self, memory: Arc<dyn FrameMemory>) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Replaces the configuration, for all clones of this endpoint. It may be called on any thread.
    ///
    /// Within a second, each link that the new configuration would not accept closes gracefully
    /// ([C-4](crate::transport::protocol#c-4)): with `key_retired` if its key is gone, and with `operator` if its peer
    /// is. The other links take over the new heartbeat. Limits and socket options apply only to new links. A handshake in
    /// progress fails if the new configuration would not accept its link.
    ///
    /// # Errors
    ///
    /// Returns a [`ReloadError`], and keeps the old configuration. The cluster's name, the app and
    /// `cluster.auth.enabled` cannot change.
    pub fn reload(&self, config: &Config) -> Result<(), ReloadError> {
        let settings = self.settings.get().reloaded(config)?;
        // The gate's lock keeps two reloads from each winning in one place.
        let mut gate = self.gate();
        gate.replace_terms(settings.terms.clone());
        gate.replace_roster(settings.addresses.iter().copied());
        self.settings.set(settings);
        Ok(())
    }

    /// Runs the acceptor's side of the handshake. Give each connection a task, so that a silent client delays no other.
    ///
    /// Returns `None` after it has answered a probe, such as that of `replink probe`.
    ///
    /// A `TcpStream` is closed unread if it is outside `cluster.auth.allow`, or beyond the limits on unauthenticated
    /// connections. Other streams have no address. If the configuration sets one of those limits, the first such stream
    /// causes a warning.
    ///
    /// # Errors
    ///
    /// Returns an [`AcceptFailure`]. A rejected peer has been sent the reason.
    pub async fn accept(&self, stream: impl Into<Duplex>) -> Result<Option<AsyncLink>, AcceptFailure> {
        let stream = stream.into();
        let admission = stream.socket().map(|socket| self.admit(socket)).transpose()?;
        self.answer(stream, admission).await
    }

    /// Like [`accept`](Self::accept), over a layer such as TLS that `wrap` sets up on the socket.
    ///
    /// The limits apply before `wrap` runs, and the deadline covers it.
    ///
    /// # Errors
    ///
    /// Returns an [`AcceptFailure`], also if `wrap` fails or takes too long.
    pub async fn accept_over(
        &self,
        socket: TcpStream,
        wrap: impl AsyncFnOnce(TcpStream) -> io::Result<Duplex>,
    ) -> Result<Option<AsyncLink>, AcceptFailure> {
        let admission = self.admit(&socket)?;
        let stream = wrap_until(admission.slot().deadline(), socket, wrap).await?;
        self.answer(stream, Some(admission)).await
    }

    /// Connects to each of `addresses` in turn, until one authenticates as `peer`.
    ///
    /// Each address gets an equal share of the time. If the peer does not know the offered key, the next key is tried on
    /// a new connection ([K-2](crate::transport::protocol#k-2)).
    ///
    /// # Errors
    ///
    /// Returns the most informative [`DialFailure`] of all attempts.
    pub async fn dial(
        &self,
        peer: impl Into<DialTarget>,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<AsyncLink, DialFailure> {
        self.dial_with(peer.into(), addresses, async |socket| Ok(socket.into())).await
    }

    /// Like [`dial`](Self::dial), over a layer such as TLS that `wrap` sets up on each new socket.
    ///
    /// # Errors
    ///
    /// Returns the most informative [`DialFailure`] of all attempts.
    pub async fn dial_over(
        &self,
        peer: impl Into<DialTarget>,
        addresses: impl IntoIterator<Item = SocketAddr>,
        mut wrap: impl AsyncFnMut(TcpStream) -> io::Result<Duplex>,
    ) -> Result<AsyncLink, DialFailure> {
        self.dial_with(peer.into(), addresses, async |socket| Duplex::over(socket, &mut wrap).await).await
    }

    async fn dial_with(
        &self,
        peer: DialTarget,
        addresses: impl IntoIterator<Item = SocketAddr>,
        mut wrap: impl AsyncFnMut(TcpStream) -> io::Result<Duplex>,
    ) -> Result<AsyncLink, DialFailure> {
        let settings = self.settings.get();
        let now = Instant::now();
        let deadline = now + settings.terms.handshake_timeout;
        let mut dialing =
            Dialing::new(&settings.endpoint, peer, addresses.into_iter().collect(), deadline, now);
        loop {
            drive(&mut dialing).await;
            let Want::Connect { address } = dialing.want() else { break };
            let connecting = async { wrap(connect(&settings, address).await?).await };
            match timeout_at(dialing.until(), connecting).await {
                Ok(Ok(stream)) => {
                    let binding = stream.binding();
                    dialing.connected(stream, binding, fresh()?, Instant::now());
                }
                Ok(Err(error)) => dialing.failed(error, Instant::now()),
                Err(_) => dialing.timed_out(Instant::now()),
            }
        }
        self.finish_dial(dialing).await
    }

    /// Runs the dialer's side of the handshake on a stream that is already connected to `peer`.
    ///
    /// This offers only the first key. Trying the others, or none during a migration, takes new connections, so prefer
    /// [`dial`](Self::dial).
    ///
    /// # Errors
    ///
    /// Returns a [`DialFailure`].
    pub async fn initiate(
        &self,
        stream: impl Into<Duplex>,
        peer: impl Into<DialTarget>,
    ) -> Result<AsyncLink, DialFailure> {
        let stream = stream.into();
        let settings = self.settings.get();
        if let Some(socket) = stream.socket() {
            settings.configure(socket).map_err(before_hello)?;
        }
        let deadline = Instant::now() + settings.terms.handshake_timeout;
        self.initiate_until(stream, peer.into(), &settings, deadline).await
    }

    /// Like [`initiate`](Self::initiate), over a layer such as TLS that `wrap` sets up on the socket.
    ///
    /// The socket gets its options before `wrap` runs, and the deadline covers it.
    ///
    /// # Errors
    ///
    /// Returns a [`DialFailure`], also if `wrap` fails or takes too long.
    pub async fn initiate_over(
        &self,
        socket: TcpStream,
        peer: impl Into<DialTarget>,
        wrap: impl AsyncFnOnce(TcpStream) -> io::Result<Duplex>,
    ) -> Result<AsyncLink, DialFailure> {
        let settings = self.settings.get();
        settings.configure(&socket).map_err(before_hello)?;
        let deadline = Instant::now() + settings.terms.handshake_timeout;
        let stream = wrap_until(deadline, socket, wrap).await?;
        self.initiate_until(stream, peer.into(), &settings, deadline).await
    }

    async fn initiate_until(
        &self,
        stream: Duplex,
        peer: DialTarget,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<AsyncLink, DialFailure> {
        let binding = stream.binding();
        let mut dialing = Dialing::on(stream, &settings.endpoint, peer, binding, deadline, fresh()?);
        drive(&mut dialing).await;
        self.finish_dial(dialing).await
    }

    async fn finish_dial(&self, dialing: Dialing<Duplex>) -> Result<AsyncLink, DialFailure> {
        // A reload during the handshake applies to its link too (C-4).
        let present = self.settings.get();
        let failure = match dialing.finish() {
            Ok(link) => match present.endpoint.refusal(link.peer()) {
                None => return Ok(self.open(link, &present)),
                Some(status) => DialFailure::Outdated(status),
            },
            Err(failure) => failure,
        };
        // A dial can fail without waiting for anything, and a loop of those must not keep the thread.
        next_turn().await;
        Err(failure)
    }

    fn admit(&self, socket: &TcpStream) -> Result<Admission<'_>, AcceptFailure> {
        let address = socket.peer_addr().map_err(before_hello)?.ip();
        let mut gate = self.gate();
        let slot = gate.admit(address, Instant::now()).map_err(AcceptFailure::Refused)?;
        let is_known = gate.knows(address);
        drop(gate);
        let admission = Admission { endpoint: self, slot: Some(slot), is_known };
        self.settings.get().configure(socket).map_err(before_hello)?;
        Ok(admission)
    }

    async fn answer(
        &self,
        stream: Duplex,
        admission: Option<Admission<'_>>,
    ) -> Result<Option<AsyncLink>, AcceptFailure> {
        let settings = self.settings.get();
        let Settings { endpoint, terms, .. } = &*settings;
        let binding = stream.binding();
        let mut accepting = match &admission {
            Some(admission) => Accepting::admitted(stream, endpoint, binding, admission.slot()),
            None => Accepting::new(stream, endpoint, binding, Instant::now() + terms.handshake_timeout),
        };
        // Only roster addresses may influence which version 1 key is tried next (K-2).
        if admission.as_ref().is_some_and(|admission| admission.is_known) {
            accepting = accepting.trying_keys(&self.version_one_keys);
        }
        drive(&mut accepting).await;
        if let Want::Answer = accepting.want() {
            let availability = admission.as_ref().map_or(Availability::Open, Admission::availability);
            accepting.answer(availability, fresh()?, Instant::now());
            drive(&mut accepting).await;
        }
        let present = self.settings.get();
        let authenticated = match accepting.finish_under(&present.endpoint, Instant::now()) {
            Accepted::Proved(verified) => verified.admit(),
            Accepted::Unproved(unauthenticated) => unauthenticated,
            Accepted::Rejected(mut leaving) => {
                drive(&mut leaving).await; // This tells the peer why (H-7, H-9).
                return Err(leaving.finish().into());
            }
            Accepted::Failed(failure) => return Err(failure),
        };
        if let Some(admission) = admission {
            admission.finish(&authenticated);
        }
        let mut link = self.open(authenticated, &present);
        if link.peer().version == Version::V2 && link.peer().lane == PROBE_LANE {
            // A probe uses a real replica's id, and only wants a pong. Receiving answers it.
            let _ =
                timeout(terms.handshake_timeout, async { while link.receive_with(|_| ()).await.is_ok() {} })
                    .await;
            return Ok(None);
        }
        Ok(Some(link))
    }

    /// Starts a link that `settings` accept.
    fn open(&self, link: Authenticated<Duplex>, settings: &Settings) -> AsyncLink {
        AsyncLink::open(link, &settings.endpoint, self.settings.clone(), self.memory.clone())
    }

    fn gate(&self) -> MutexGuard<'_, Gate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for LinkEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replica = self.settings.get().endpoint.local().replica;
        f.debug_struct("LinkEndpoint").field("replica", &replica).finish_non_exhaustive()
    }
}

/// A connection's slot in the gate. Dropping it frees the slot.
struct Admission<'a> {
    endpoint: &'a LinkEndpoint,
    /// `None` once the gate has it back.
    slot: Option<Slot>,
    /// Whether the connection comes from an address on the roster.
    is_known: bool,
}

impl Admission<'_> {
    fn slot(&self) -> &Slot {
        self.slot.as_ref().expect("only `finish` and `drop` take the slot")
    }

    fn availability(&self) -> Availability {
        self.endpoint.gate().availability(self.slot(), Instant::now())
    }

    fn finish(mut self, link: &Authenticated<Duplex>) {
        if let Some(slot) = self.slot.take() {
            self.endpoint.gate().authenticated(slot, link, Instant::now());
        }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            self.endpoint.gate().release(slot);
        }
    }
}

/// Opens a connection as a node would: from the configured source address, and never to itself.
async fn connect(settings: &Settings, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting::socket(address, settings.endpoint.source())?;
    // TCP derives its window scale from the buffer sizes when it connects.
    settings.endpoint.socket_options().apply(&socket)?;
    let socket = TcpSocket::from_std_stream(socket)?.connect(address).await?;
    connecting::confirm(&socket)?;
    settings.configure(&socket)?;
    Ok(socket)
}

async fn wrap_until(
    deadline: Instant,
    socket: TcpStream,
    wrap: impl AsyncFnOnce(TcpStream) -> io::Result<Duplex>,
) -> Result<Duplex, StreamError> {
    match timeout_at(deadline, Duplex::over(socket, wrap)).await {
        Ok(wrapped) => wrapped.map_err(before_hello),
        Err(_) => Err(StreamError::TimedOut { step: Step::Hello, received: 0 }),
    }
}

fn before_hello(source: io::Error) -> StreamError {
    StreamError::Io { step: Step::Hello, source }
}
