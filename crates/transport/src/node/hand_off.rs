//! All links of a node, from one process to the next (`docs/hand-off.md`). Linux only.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_handshake::{Nonce, TicketIssuer, TicketRedeemer};
use thiserror::Error;
use zeroize::Zeroizing;

use super::collector::{Collector, ExportedLink, InheritedLinks};
use super::control::resolver::Resolver;
use super::handle::Handle;
use super::link::{OpenLink, SharedLink};
use super::mailbox::ControlCommand;
use super::settings::Settings;
use super::shard::Shard;
use super::{BindError, Node, NodeOptions, assemble};
use crate::SendCause;
use crate::config::{Config, DriverChoice, UnusableConfig};
use crate::driver::{Driver, Socket, SystemDriver};
use crate::hand_off::parcel::{self, Body, Failure};
use crate::hand_off::{HandOffError, Predecessor, RefusedLink, Successor, Taken};
use crate::mesh::MeshSettings;

/// Descriptors that are kept back from links that come.
const RESERVE: usize = 64;

/// What became of a node's links.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct HandedOver {
    /// Links that the successor has.
    pub links: usize,
    /// Links that were ended instead, and why. Their peers make new ones.
    pub lost: Vec<HandOffError>,
}

/// Why the node was not handed over.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum HandOverError {
    /// The transfer failed before it began. The node goes on as before.
    #[error("not handed over, this process goes on: {0}")]
    NotBegun(#[source] HandOffError),
    /// The node is being shut down or handed over already.
    #[error("not handed over: the node is stopping")]
    Stopping,
    /// The system gave no further handle to the listener. The node goes on as before.
    #[error("not handed over, this process goes on: {0}")]
    Listener(#[source] io::Error),
    /// The transfer broke off. Links that the successor does not have were ended; this node has
    /// stopped. A successor that is a [`Node`] takes all or none: it ends what it was given, unless only
    /// its last answer was lost.
    #[error("the hand-over broke off after {} links, and a node at the other end keeps none: {source}", .done.links)]
    BrokenOff {
        /// What went over before.
        done: HandedOver,
        /// What broke it off.
        source: HandOffError,
    },
}

/// Why a process could not take over.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum TakeOverError {
    /// The transfer failed. Links that had come were ended.
    #[error("can't take over: {0}")]
    HandOff(#[from] HandOffError),
    /// The configuration has mistakes, or describes no such replica.
    #[error(transparent)]
    Config(#[from] UnusableConfig),
    /// The predecessor's listener can't be taken. The predecessor goes on as before.
    #[error("can't take over the listener: {0}")]
    Listener(#[source] RefusedLink),
    /// The predecessor gave no listener.
    #[error("can't take over: the predecessor gave no listener")]
    NoListener,
    /// What came can't be used.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The configuration wants a driver that can't be used here.
    #[error("can't take over: {0}")]
    Driver(io::Error),
}

impl<S: Socket> Handle<S> {
    /// Has all shards give their links up, `until` then; `None` where that has begun before.
    pub(super) fn collect(&self, until: Option<Instant>) -> Option<Arc<Collector<S>>> {
        let mailboxes = Arc::clone(&self.shared.mailboxes);
        let stop = Arc::new(move || mailboxes.wake(0)); // it may stop then
        let collector = self.shared.begin_stopping().then(|| Arc::new(Collector::new(stop, until)))?;
        self.shared.mailboxes.send_to_control(ControlCommand::HandOff(Arc::clone(&collector)));
        Some(collector)
    }

    /// Begins to do what `hand_over` does: the shards, which have to be polled on, give up all links. `None` where the
    /// node is stopping.
    pub fn surrender(&self) -> Option<Surrender<S>> {
        if self.is_stopped() {
            return None;
        }
        let settings = self.shared.settings();
        Some(Surrender { collector: self.collect(None)?, settings })
    }
}

impl Handle {
    /// Gives all links of this node, and its listener, to the process at the other end of `stream`,
    /// which has called [`Node::take_over`]. The peers notice nothing, and no frame is lost: what was
    /// received and not yet yielded is the successor's, and so is what waits to be sent.
    ///
    /// Each link is down here with [`HandedOver`](crate::mesh::DownReason::HandedOver); then every
    /// shard says [`Event::Stopped`](super::Event::Stopped). What the embedder knows, such as how
    /// far it has come, is its own to hand over, and the successor looks at no frame before. Peers whose handshake is under way
    /// have half a second for what is left of it, if they may take it for a link already, or are broken off; links that a reload has retired say goodbye instead of going along.
    ///
    /// Waits for the shards, which other threads must go on polling, and for the successor; until
    /// `deadline` at most. A shard that is not polled for three quarters of that time, or for so long that the peers of the others
    /// would give those up, loses its links ([`HandOffError::Late`]), and their peers make new ones. End the process then,
    /// once the other shards have stopped: what shard 0 has not closed still takes connections. `stream` must be private: session keys go over it.
    ///
    /// Drop every [`LinkSender`](super::LinkSender) of this node, or end the process soon: each keeps its link's connection
    /// open, so that nobody would see it end with the successor.
    ///
    /// # Errors
    ///
    /// [`HandOverError`] says whether this process goes on.
    pub fn hand_over(&self, stream: &UnixStream, deadline: Instant) -> Result<HandedOver, HandOverError> {
        if self.is_stopped() || self.shared.is_stopping() {
            return Err(HandOverError::Stopping); // the successor would get the listener, and no link
        }
        let (begun, settings) = (self.shared.settings(), OnceCell::new());
        let mut predecessor =
            Predecessor::begin(stream, &begun.endpoint, deadline).map_err(HandOverError::NotBegun)?;
        // Not before: whoever shuts down meanwhile has closed all others, and the port with them.
        let listener = self.shared.clone_listener().map_err(HandOverError::Listener)?;
        if let Some(listener) = &listener {
            predecessor.listener(listener).map_err(HandOverError::NotBegun)?;
        }
        let up = self.shared.routes.all();
        // The successor may have taken its time to come, and there may be other settings by now.
        let until = patience(&self.shared.settings().mesh, deadline);
        let collector = self.collect(Some(until)).ok_or(HandOverError::Stopping)?;
        let mut done = HandedOver::default();
        let (links, asked) = collector.wait(until);
        // Links may have other keys by now.
        predecessor.proves_by(&settings.get_or_init(|| self.shared.settings()).endpoint);
        let is_there = |id| links.iter().any(|link| link.shared.id() == id);
        let is_late = |link: &SharedLink<_>| {
            !is_there(link.id()) && matches!(link.outbound.ended(), None | Some(SendCause::HandedOff))
        };
        let up: BTreeMap<_, _> = up.into_iter().chain(asked).map(|link| (link.id(), link)).collect();
        for late in up.into_values().filter(|link| is_late(link)) {
            // Its shard can't say so, and the successor's link would have to wait for its end.
            late.abort();
            done.lost.push(HandOffError::Late);
        }
        let mut links = links.into_iter();
        while let Some(ExportedLink { shared, inbound, outbound }) = links.next() {
            let given = match shared.socket().try_clone() {
                Ok(link) => predecessor.link(link, inbound, outbound),
                Err(error) => {
                    shared.socket().shutdown();
                    Err(HandOffError::Link(error))
                }
            };
            match given {
                Ok(()) => done.links += 1,
                Err(error) if predecessor.is_over() => {
                    links.for_each(|link| link.shared.socket().shutdown());
                    return Err(HandOverError::BrokenOff { done, source: error });
                }
                Err(error) => done.lost.push(error),
            }
        }
        match predecessor.finish() {
            Ok(()) => Ok(done),
            Err(source) => Err(HandOverError::BrokenOff { done, source }),
        }
    }
}

impl Node {
    /// Takes over from the process at the other end of `stream`, which has called
    /// [`Handle::hand_over`]: its listener, its links and its incarnation. The links come up as soon
    /// as the shards are polled; each frame that the predecessor has not yielded is yielded here.
    ///
    /// Waits for the predecessor, until `deadline` at most.
    ///
    /// # Errors
    ///
    /// [`TakeOverError`]. A link that can't be taken is no error: the predecessor ends it, the log
    /// says why, and its peer makes a new one.
    pub fn take_over(
        config: Config,
        options: NodeOptions,
        stream: &UnixStream,
        deadline: Instant,
    ) -> Result<Self, TakeOverError> {
        let mut successor = Successor::begin(stream, deadline)?;
        let settings = Settings::new(config, &options, successor.node().incarnation)?;
        // Whatever would end this process at once is found out while the other one still has everything.
        if settings.config.link.driver == DriverChoice::IoUring {
            SystemDriver::choose(DriverChoice::IoUring, Duration::ZERO, 1).map_err(TakeOverError::Driver)?;
        }
        // Links have whatever descriptors there are but these, which the shards will need.
        let reserve: Vec<_> = (0..RESERVE).map_while(|_| stream.try_clone().ok()).collect();
        let (mut listener, mut taken) = (None, InheritedLinks::default());
        while let Some(next) = successor.next(&settings.endpoint)? {
            match next {
                Taken::Listener(found) => listener = Some(found),
                Taken::Link { link, inbound, outbound } => {
                    taken.0.push(OpenLink { socket: link.without_waiting(), inbound, outbound });
                }
                // It comes before all links.
                Taken::Refused(refused) if listener.is_none() => {
                    return Err(TakeOverError::Listener(refused));
                }
                Taken::Refused(refused) => warn_refused(&refused),
            }
        }
        drop(reserve);
        let listener = listener.ok_or(TakeOverError::NoListener)?;
        let failed = |source| BindError::Listen { address: "the predecessor's listener".to_owned(), source };
        let address = listener.local_addr().map_err(failed)?;
        let settings = settings.listening_at(address);
        let mut node = Self::on(settings, options, listener, address);
        node.taken = taken;
        Ok(node)
    }

    /// How many links came from another process.
    pub fn taken_over(&self) -> usize {
        self.taken.0.len()
    }
}

/// Until when shards may give their links: a shard that is late loses its own, and the others' have time to go over. On those
/// nobody answers meanwhile, and their peers wait for `heartbeat_timeout`.
fn patience(mesh: &MeshSettings, deadline: Instant) -> Instant {
    let now = Instant::now();
    let left = deadline.saturating_duration_since(now) * 3 / 4;
    now + mesh.hand_over_silence().map_or(left, |silence| left.min(silence))
}

fn warn_refused(refused: &RefusedLink) {
    tracing::warn!("a link of the predecessor was not taken over, and is made anew: {refused}");
}

/// The links of a node that goes, until another process has them: for simulations. Those that are not
/// [given](Self::give) end when this is dropped.
pub struct Surrender<S: Socket> {
    collector: Arc<Collector<S>>,
    settings: Arc<Settings>,
}

impl<S: Socket> Surrender<S> {
    /// Whether every link is there.
    pub fn is_complete(&self) -> bool {
        self.collector.is_complete()
    }

    /// Gives the links that are there, one after the other, to the process that drew `nonce`. `name` names a socket and no
    /// other, at both ends. Whether the other process has taken it is what `give` says; if not, the link ends.
    ///
    /// Returns how many it has, and why it has not the others.
    pub fn give(
        self,
        nonce: &[u8; 32],
        name: impl Fn(&S) -> Vec<u8>,
        mut give: impl FnMut(&S, &[u8]) -> Result<(), HandOffError>,
    ) -> (usize, Vec<HandOffError>) {
        let (mut issuer, mut given, mut lost) = (TicketIssuer::new(*nonce), 0, Vec::new());
        for ExportedLink { shared, inbound, outbound } in self.collector.take() {
            let (socket, codecs) = (shared.socket(), (inbound, outbound));
            let endpoint = &self.settings.endpoint;
            let taken = parcel::pack(&mut issuer, endpoint, &name(socket), codecs, |parts| {
                give(socket, &Zeroizing::new(parts.concat()))
            });
            match taken {
                Ok(()) => given += 1,
                Err(error) => {
                    socket.shutdown();
                    lost.push(error);
                }
            }
        }
        (given, lost)
    }
}

/// A node that takes links over from the process before it: for simulations.
pub struct Relay<S> {
    settings: Settings,
    options: NodeOptions,
    redeemer: TicketRedeemer,
    taken: Vec<OpenLink<S>>,
}

impl<S: Socket> Relay<S> {
    /// A node without a link. `incarnation` is that of the process before it.
    ///
    /// # Errors
    ///
    /// [`BindError`].
    pub fn new(
        config: Config,
        options: NodeOptions,
        incarnation: u64,
        nonce: Nonce,
    ) -> Result<Self, BindError> {
        let settings = Settings::new(config, &options, incarnation)?;
        Ok(Self { settings, options, redeemer: TicketRedeemer::new(nonce), taken: Vec::new() })
    }

    /// By which the tickets are bound to this transfer.
    pub fn nonce(&self) -> &[u8; 32] {
        self.redeemer.nonce()
    }

    /// Takes the next link: `parcel` is what [`Surrender::give`] gave.
    ///
    /// # Errors
    ///
    /// [`HandOffError::Refused`], as the process before is told it.
    pub fn take(&mut self, socket: S, name: &[u8], parcel: &[u8]) -> Result<(), HandOffError> {
        let redemption = self.redeemer.advance();
        let mut body = Body::new(parcel, parcel.len() as u64);
        match parcel::unpack(&mut body, name, redemption, &self.settings.endpoint) {
            Ok((inbound, outbound)) => {
                self.taken.push(OpenLink { socket, inbound, outbound });
                Ok(())
            }
            Err(Failure::Transfer(error)) => Err(error),
            Err(Failure::Link(refused)) => Err(HandOffError::Refused(refused.refusal())),
        }
    }

    /// Its shards, as [`with_drivers`](super::with_drivers) makes them. The links come up when they are polled.
    ///
    /// # Errors
    ///
    /// [`BindError`].
    pub fn into_shards<D: Driver<Socket = S>>(
        self,
        resolver: Resolver,
        listener: D::Listener,
        drivers: Vec<D>,
    ) -> Result<Vec<Shard<D>>, BindError> {
        let Self { settings, options, taken, .. } = self;
        assemble(settings, options, resolver, listener, taken, drivers)
            .map_err(|source| BindError::Listen { address: "the driver's listener".to_owned(), source })
    }
}

impl<S: Socket> Drop for Surrender<S> {
    fn drop(&mut self) {
        self.collector.take().iter().for_each(|link| link.shared.socket().shutdown());
    }
}

impl<S: Socket> fmt::Debug for Surrender<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Surrender").finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for Relay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").field("links", &self.taken.len()).finish_non_exhaustive()
    }
}
