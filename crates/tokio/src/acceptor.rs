//! Admission control for inbound connections that have not authenticated yet.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replink_transport::exchange::{AcceptFailure, Step, StreamError, VersionOneKeys};
use replink_transport::gate::{Gate, Refused, Slot, Terms};
use replink_transport::handshake::{Availability, ChannelBinding};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};

use crate::handshake::{InboundHandshake, is_tls};
use crate::{FramedLink, StreamEndpoint};

/// Accepts inbound connections and limits the resources that unauthenticated clients can use. This is the
/// async counterpart of [`Gate`]. Clones share the same state.
///
/// ```no_run
/// # use replink_tokio::StreamEndpoint;
/// # use replink_tokio::transport::gate::Terms;
/// # async fn of(endpoint: StreamEndpoint, terms: Terms) -> std::io::Result<()> {
/// use std::time::Duration;
/// use replink_tokio::Acceptor;
/// use tokio::net::TcpListener;
///
/// let roster = ["10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap()];
/// let listener = TcpListener::bind("0.0.0.0:7400").await?;
/// let options = endpoint.endpoint().socket_options();
/// options.apply(&listener)?;
/// let acceptor = Acceptor::new(endpoint, terms, roster); // terms: Terms::from(&config.auth)
/// loop {
///     let Ok((stream, from)) = listener.accept().await else {
///         tokio::time::sleep(Duration::from_millis(100)).await; // out of descriptors
///         continue;
///     };
///     match acceptor.admit(from.ip()) {
///         Err(refused) => println!("{from}: {refused}"), // closed unread
///         Ok(admission) => drop(tokio::spawn(async move {
///             let _ = stream.set_nodelay(true);
///             let _ = options.apply(&stream); // it may be older than the listener's options
///             match admission.accept(stream).await {
///                 Ok(link) => println!("replica {} at {from} authenticated", link.peer().replica),
///                 Err(failure) => println!("{from}: {failure}"),
///             }
///         })),
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct Acceptor(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    keys: Arc<VersionOneKeys>,
}

struct State {
    gate: Gate,
    endpoint: Arc<StreamEndpoint>,
}

/// A permit for one inbound connection to run the handshake. It holds a pending-connection slot until the
/// handshake ends or the permit is dropped.
#[must_use = "the peer waits until the connection is accepted or closed"]
pub struct Admission {
    acceptor: Arc<Inner>,
    endpoint: Arc<StreamEndpoint>,
    address: IpAddr,
    deadline: Instant,
    /// `None` once the slot has been returned to the gate.
    slot: Option<Slot>,
}

impl Acceptor {
    /// Creates an acceptor for `endpoint` with the limits in `terms`. `roster` lists the resolved address of
    /// each replica; repeat an address that several replicas share.
    pub fn new(endpoint: StreamEndpoint, terms: Terms, roster: impl IntoIterator<Item = IpAddr>) -> Self {
        let state = State { gate: Gate::new(terms, roster), endpoint: Arc::new(endpoint) };
        Self(Arc::new(Inner { state: Mutex::new(state), keys: Arc::default() }))
    }

    /// Decides whether a connection from `address` may run the handshake. Call this right after accepting the
    /// connection, before any I/O on it.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`] if the caller must close the connection without reading from it.
    pub fn admit(&self, address: IpAddr) -> Result<Admission, Refused> {
        let mut state = self.0.lock();
        let slot = state.gate.admit(address, Instant::now().into_std())?;
        let (acceptor, endpoint) = (Arc::clone(&self.0), Arc::clone(&state.endpoint));
        let deadline = Instant::from_std(slot.deadline());
        Ok(Admission { acceptor, endpoint, address, deadline, slot: Some(slot) })
    }

    /// Replaces the endpoint, limits and roster for future connections. A handshake in progress keeps the old
    /// settings, but fails at its end if the new endpoint refuses its peer. Established links stay up, so
    /// call [`FramedLink::reload`] on each.
    pub fn replace(&self, endpoint: StreamEndpoint, terms: Terms, roster: impl IntoIterator<Item = IpAddr>) {
        let mut state = self.0.lock();
        state.endpoint = Arc::new(endpoint);
        state.gate.replace_terms(terms);
        state.gate.replace_roster(roster);
    }

    /// Starts draining: every further Hello is rejected with `draining`.
    pub fn drain(&self) {
        self.0.lock().gate.drain();
    }

    /// Returns the number of admitted connections that have not authenticated yet.
    pub fn pending(&self) -> u32 {
        self.0.lock().gate.pending()
    }
}

impl Admission {
    /// Runs the handshake like [`accept`](crate::accept), within the time that remains since admission.
    ///
    /// # Errors
    ///
    /// Returns an [`AcceptFailure`] if the handshake fails or times out.
    ///
    /// # Panics
    ///
    /// Panics if the runtime has no timer (`enable_time`).
    pub async fn accept<S>(self, stream: S) -> Result<FramedLink<S>, AcceptFailure>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_bound(stream, ChannelBinding::None).await
    }

    /// Awaits `stream`, then runs the handshake over it with the [`ChannelBinding`] that it yields.
    ///
    /// Use this for a TLS handshake. It counts toward the same deadline, so a client that stalls in it cannot
    /// hold its slot forever.
    ///
    /// # Errors
    ///
    /// Returns an [`AcceptFailure`] if `stream` or the handshake fails or times out.
    ///
    /// # Panics
    ///
    /// Panics if the runtime has no timer (`enable_time`).
    pub async fn accept_over<S>(
        self,
        stream: impl Future<Output = io::Result<(S, ChannelBinding)>>,
    ) -> Result<FramedLink<S>, AcceptFailure>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let step = Step::Hello;
        let stream = timeout_at(self.deadline, stream).await;
        let stream = stream.map_err(|_| StreamError::TimedOut { step, received: 0 })?;
        let (stream, binding) = stream.map_err(|source| StreamError::Io { step, source })?;
        self.accept_bound(stream, binding).await
    }

    /// Like [`Admission::accept`], with a channel binding. Prefer [`Admission::accept_over`] if setting up
    /// the channel involves the peer, so that the deadline covers it.
    ///
    /// # Errors
    ///
    /// Returns an [`AcceptFailure`] if the handshake fails or times out.
    ///
    /// # Panics
    ///
    /// Panics if the runtime has no timer (`enable_time`).
    pub async fn accept_bound<S>(
        mut self,
        stream: S,
        binding: ChannelBinding,
    ) -> Result<FramedLink<S>, AcceptFailure>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let inside_tls = is_tls(&binding);
        let Self { acceptor, endpoint, address, slot, .. } = &self;
        // K-2: only roster addresses may influence which version 1 key is tried next.
        let is_known = acceptor.lock().gate.knows(*address);
        let handshake = InboundHandshake { slot: slot.as_ref(), keys: is_known.then_some(&acceptor.keys) };
        let availability = || match slot {
            Some(slot) => acceptor.lock().gate.availability(slot, Instant::now().into_std()),
            None => Availability::Open,
        };
        let present = || Arc::clone(&acceptor.lock().endpoint);
        let link = handshake.answer(endpoint, stream, binding, availability, present).await?;
        if let Some(slot) = self.slot.take() {
            self.acceptor.lock().gate.authenticated(slot, &link, Instant::now().into_std());
        }
        Ok(FramedLink::opened(link, &self.endpoint, inside_tls).accepted_from(self.address))
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            self.acceptor.lock().gate.release(slot);
        }
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("pending", &self.pending()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admission").field("address", &self.address).finish_non_exhaustive()
    }
}
