//! Passing a node's listener and links to another process, for upgrades without reconnecting. Linux only.
//!
//! [`Handle::hand_over`] and [`Node::take_over`] do this over a Unix socket.
//!
//! A *layer* is a `Messenger` or `Cluster` on one of the node's shards. It holds messages that are in no
//! link's queue yet, so it must write them before the links leave.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use thiserror::Error;

use super::collector::{Collected, Collector, ExportedLink, InheritedLinks};
use crate::config::{Config, DriverChoice, UnusableConfig};
use crate::debug::debug_as_display;
use crate::node::handle::Handle;
use crate::node::kit::layer::hand_off::LayerHandOff;
use crate::node::link::{OpenLink, SharedLink};
use crate::node::mailbox::ControlCommand;
use crate::node::settings::Settings;
use crate::node::shared::Shared;
use crate::node::{BindError, Node, NodeOptions};
use crate::os::driver::{Socket, SystemDriver};
use crate::os::hand_off::{HandOffError, Predecessor, RefusedLink, Successor, Taken};
use crate::os::link::Link;
use crate::proto::codec::SendCause;
use crate::proto::endpoint::Endpoint;
use crate::proto::mesh::{MeshSettings, UnfinishedLanes};

/// File descriptors kept free for the shards while inherited links are received.
const RESERVED_DESCRIPTORS: usize = 64;

/// The longest wait for the message layers to write what they have accepted after their drain, and again for
/// them to prepare their links.
const LAYER_STEP_MAX: Duration = Duration::from_secs(2);

/// The result of [`Handle::hand_over`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct HandedOver {
    /// The number of links that the successor has taken.
    pub links: usize,
    /// One error for each link that was closed instead, or lane whose new link was, and that may have lost
    /// frames. The peers reconnect those.
    pub lost: Vec<HandOffError>,
    /// The number of messages, requests and replies that a `Messenger` or `Cluster` had accepted, and that
    /// may not arrive. That includes those in the link to a peer that has fallen silent or is too slow
    /// for the drain, which arrive if it catches up. A peer that misses any sees a reconnect.
    pub undelivered: u64,
}

/// The error returned by [`Handle::hand_over`].
#[derive(Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// The transfer failed before any link was sent. The node keeps running.
    #[error("not handed off, this process keeps running: {0}")]
    NotBegun(#[source] HandOffError),
    /// The node is already shutting down or handing off.
    #[error("not handed off: the node is stopping")]
    Stopping,
    /// The listener could not be duplicated. The node keeps running.
    #[error("not handed off, this process keeps running: {0}")]
    Listener(#[source] io::Error),
    /// The transfer failed partway. This node has stopped, and has closed the links that it did not send.
    ///
    /// A successor that is a [`Node`] takes all links or none. It closes those that it received, unless only
    /// its final acknowledgement was lost.
    #[error("the hand-off failed after {} links, and a successor node keeps none of them: {source}", .done.links)]
    BrokenOff {
        /// The links sent before the failure.
        done: HandedOver,
        /// The failure.
        source: HandOffError,
    },
}

debug_as_display!(HandOverError);

/// The error returned by [`Node::take_over`].
#[derive(Error)]
#[non_exhaustive]
pub enum TakeOverError {
    /// The transfer failed. The links received so far were closed.
    #[error("can't take over: {0}")]
    HandOff(#[from] HandOffError),
    /// The configuration is invalid or does not contain this replica.
    #[error(transparent)]
    Config(#[from] UnusableConfig),
    /// The predecessor's listener was refused. The predecessor keeps running.
    #[error("can't take over the listener: {0}")]
    Listener(#[source] RefusedLink),
    /// The predecessor sent no listener.
    #[error("can't take over: the predecessor sent no listener")]
    NoListener,
    /// The received listener is unusable.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The configured driver is unavailable.
    #[error("can't take over: {0}")]
    Driver(io::Error),
}

debug_as_display!(TakeOverError);

/// Asks control to export all links by `deadline`. Returns `None` if the node is already stopping.
pub(super) fn export_links<S: Socket>(
    shared: &Shared<S>,
    deadline: Option<Instant>,
) -> Option<Arc<Collector<S>>> {
    let mailboxes = Arc::clone(&shared.mailboxes);
    let stop = Arc::new(move || mailboxes.wake(0)); // Control may be waiting to stop.
    let collector = shared.lifecycle.begin_stopping().then(|| Arc::new(Collector::new(stop, deadline)))?;
    shared.collector.get_or_init(|| Arc::downgrade(&collector)); // A node begins to stop only once.
    shared.mailboxes.send_to_control(ControlCommand::HandOff(Arc::clone(&collector)));
    Some(collector)
}

impl Handle {
    /// Passes the node's listener and links to the process that calls [`Node::take_over`] at the other
    /// end of `stream`.
    ///
    /// Apart from the links in [`HandedOver::lost`], the peers notice nothing and no frame is lost. The
    /// successor gets all input not yet yielded and all frames not yet written. **`stream` must be
    /// private, because session keys pass over it.** The repository's `docs/internals/hand-off.md` has the
    /// format.
    ///
    /// Each link goes down here with [`HandedOver`](crate::mesh::DownReason::HandedOver), and then every
    /// shard emits [`Event::Stopped`](crate::node::Event::Stopped). The embedder must pass on its own state,
    /// such as its log position, before the successor handles any frame. Links that a reload has retired
    /// close with a goodbye instead.
    ///
    /// Before this call, drop your [`Pause`](crate::node::Pause) guards, and let a key rotation finish.
    ///
    /// An answer that this process can no longer queue is left to the successor: see
    /// [`Node::take_over`](crate::Node::take_over).
    ///
    /// Two things cannot move, so this first waits for them, for at most half of the time. If one does not
    /// finish, its lane is lost ([`HandOffError::Unfinished`]):
    ///
    /// - A link that is still draining after a renewal. The successor then sees that lane's link go down
    ///   without a frame.
    /// - A handshake that the peer may already consider complete. It gets up to half a second more, as does
    ///   one that comes so far only afterwards. Other handshakes are cancelled, which loses nothing.
    ///
    /// This does not wait for frames that a renewed link has written to its socket. They outlive the hand-off
    /// only for as long as the kernel keeps a closed socket, which is a few minutes if the peer reads
    /// nothing. The result does not report their loss.
    ///
    /// This call blocks until the transfer ends or `deadline` passes, and other threads must keep polling the
    /// shards meanwhile. A shard loses its links ([`HandOffError::Late`]) if it is not polled for three
    /// quarters of that time, or for so long that the other links would time out. Their peers reconnect. In
    /// that case exit the process once the other shards have stopped, because a stuck shard 0 keeps accepting
    /// connections.
    ///
    /// If shards have a `Messenger`, that half of the time goes to their drain instead, and a handshake gets
    /// only the half second. The successor waits meanwhile, so its deadline must allow for that.
    ///
    /// Afterwards, drop every [`LinkSender`](crate::node::LinkSender) or exit soon. A sender keeps its
    /// connection open, so the peer would not notice if the successor died.
    ///
    /// # Errors
    ///
    /// Each [`HandOverError`] says whether this node keeps running.
    pub fn hand_over(&self, stream: &UnixStream, deadline: Instant) -> Result<HandedOver, HandOverError> {
        if self.is_stopped() || self.shared.lifecycle.is_stopping() {
            return Err(HandOverError::Stopping); // The successor would get the listener but no links.
        }
        let initial = self.shared.settings.current();
        let mut predecessor =
            Predecessor::begin(stream, &initial.endpoint, deadline).map_err(HandOverError::NotBegun)?;

        // The drain gets half of the time, and each of the layers' two further steps at most an eighth. That
        // leaves a quarter or more for the links, however slow the layers are.
        let now = Instant::now();
        let time_left = deadline.saturating_duration_since(now);
        let drain_until = now + time_left / 2;
        let step_max = LAYER_STEP_MAX.min(time_left / 8);

        // A layer's own drain covers the older links, and a layer may have stopped reading by now.
        if self.shared.layer.removal_grace().is_none() {
            // A renewal's handshake ends in a drain, so it is checked first.
            let has_unfinished_link = || self.shared.has_unfinished_link.load(Ordering::Acquire);
            wait_until(drain_until, || !has_unfinished_link() && !has_draining_link(&self.shared));
        }
        // The layers drain before the listener is sent, so the node keeps running if the successor fails
        // meanwhile.
        let layers = LayerHandOff::begin(&self.shared, drain_until).ok_or(HandOverError::Stopping)?;
        wait_until(drain_until + step_max, || layers.is_step_over());
        // Duplicate the listener only now. A copy held while waiting would keep the port open through a
        // shutdown.
        let listener = self.shared.listener.try_clone().map_err(HandOverError::Listener)?;
        if let Some(listener) = &listener {
            predecessor.listener(listener).map_err(HandOverError::NotBegun)?;
        }

        // From here on, the node stops whatever the outcome.
        if !layers.begin_export() {
            return Err(HandOverError::Stopping);
        }
        wait_until(Instant::now() + step_max, || layers.is_step_over());
        let up = self.shared.routes.all();
        // Read the settings again, because a reload may have happened while waiting for the successor.
        let until = export_deadline(&self.shared.settings.current().mesh, deadline);
        let collector = export_links(&self.shared, Some(until)).ok_or(HandOverError::Stopping)?;
        let Collected { exported: links, requested, unfinished } = collector.wait(until);
        // The successor keeps no link unless the whole transfer succeeds, so nothing counts as delivered yet.
        let undelivered = self.shared.layer.undelivered(&[]);
        // A reload may also have changed the links' keys.
        let reloaded = self.shared.settings.current();
        let mut lost = abort_late_links(up.into_iter().chain(requested), &links);
        lost.extend(errors_of(unfinished));
        let done = HandedOver { links: 0, lost, undelivered };
        send_links(&self.shared, predecessor, &reloaded.endpoint, links, done)
    }
}

/// Returns whether a link is still closing although its lane has a newer one.
fn has_draining_link(node: &Shared<Link>) -> bool {
    node.closing.all().iter().any(|link| node.routes.find(link.peer().into()).is_some())
}

pub(super) fn errors_of(unfinished: UnfinishedLanes) -> impl Iterator<Item = HandOffError> {
    unfinished.into_keys().map(|(peer, lane)| HandOffError::Unfinished { peer, lane })
}

/// Ends a connection for every process that has it, and drops the bytes that its socket has received.
fn end_and_discard(link: &Link) {
    // After the shutdown, a read never waits, and further data resets the connection.
    link.shutdown();
    let _ = io::copy(&mut link.stream(), &mut io::sink());
}

/// Aborts each of the `expected` links that is still open although its shard has not exported it. Returns an
/// error for each.
///
/// That shard is stuck. The successor's new link to the peer would otherwise wait for the old one to end.
fn abort_late_links(
    expected: impl Iterator<Item = Arc<SharedLink<Link>>>,
    exported: &[ExportedLink<Link>],
) -> Vec<HandOffError> {
    // `expected` may name a link twice.
    let expected: BTreeMap<_, _> = expected.map(|link| (link.id(), link)).collect();
    let mut lost = Vec::new();
    for (id, link) in expected {
        let was_exported = exported.iter().any(|other| other.shared.id() == id);
        if !was_exported && matches!(link.outbound.ended(), None | Some(SendCause::HandedOff)) {
            link.abort();
            lost.push(HandOffError::Late);
        }
    }
    lost
}

/// Sends `links` to the successor with the keys of `endpoint`, and ends the transfer. Adds each link's
/// outcome to `done`.
fn send_links<'a>(
    node: &Shared<Link>,
    mut predecessor: Predecessor<'a>,
    endpoint: &'a Endpoint,
    links: Vec<ExportedLink<Link>>,
    mut done: HandedOver,
) -> Result<HandedOver, HandOverError> {
    predecessor.set_endpoint(endpoint);
    let mut transferred = Vec::new();
    let mut links = links.into_iter();
    while let Some(ExportedLink { shared, inbound, outbound, follows_gap }) = links.next() {
        let given = match shared.socket().try_clone() {
            Ok(link) => predecessor.link(link, inbound, outbound),
            Err(error) => {
                shared.socket().shutdown();
                Err(HandOffError::Link(error))
            }
        };
        match given {
            // The successor would have refused a dead socket. It reads no link before the transfer has
            // finished.
            Ok(()) if follows_gap => end_and_discard(shared.socket()),
            Ok(()) => {
                done.links += 1;
                transferred.push(shared.id());
            }
            Err(error) if predecessor.is_over() => {
                links.for_each(|link| link.shared.socket().shutdown());
                return Err(HandOverError::BrokenOff { done, source: error });
            }
            Err(error) => done.lost.push(error),
        }
    }
    match predecessor.finish() {
        Ok(()) => Ok(HandedOver { undelivered: node.layer.undelivered(&transferred), ..done }),
        Err(source) => Err(HandOverError::BrokenOff { done, source }),
    }
}

/// Runs the successor's side of the transfer, for [`Node::take_over`].
pub(in crate::node) fn take_over(
    config: Config,
    options: NodeOptions,
    stream: &UnixStream,
    deadline: Instant,
) -> Result<Node, TakeOverError> {
    let mut successor = Successor::begin(stream, deadline)?;
    let settings = Settings::new(config, &options, successor.node().incarnation)?;
    // Find errors that would end this process while the predecessor still has everything.
    if settings.config.link.driver == DriverChoice::IoUring {
        SystemDriver::choose(DriverChoice::IoUring, Duration::ZERO, 1).map_err(TakeOverError::Driver)?;
    }
    // Hold some descriptors back, so that the links cannot use up those that the shards need.
    let reserve: Vec<_> = (0..RESERVED_DESCRIPTORS).map_while(|_| stream.try_clone().ok()).collect();
    let (mut listener, mut inherited) = (None, InheritedLinks::default());
    let endpoint = settings.successor_endpoint();
    while let Some(next) = successor.next(&endpoint)? {
        match next {
            Taken::Listener(found) => listener = Some(found),
            Taken::Link { link, inbound, outbound } => {
                inherited.0.push(OpenLink { socket: link.into_nonblocking(), inbound, outbound });
            }
            // The listener is sent before any link, so this refusal is about the listener.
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
    let settings = settings.with_inherited_listener(address);
    let mut node = Node::from_parts(settings, options, listener, address);
    node.inherited = inherited;
    Ok(node)
}

/// Blocks until `is_done` holds, or `deadline` has passed.
fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns how long to wait for the shards to export their links.
///
/// A late shard must leave time to transfer the other links. No process answers pings on those meanwhile, and
/// their peers give up after `heartbeat_timeout`.
fn export_deadline(mesh: &MeshSettings, deadline: Instant) -> Instant {
    let now = Instant::now();
    let left = deadline.saturating_duration_since(now) * 3 / 4;
    now + mesh.hand_off_silence().map_or(left, |silence| left.min(silence))
}

fn warn_refused(refused: &RefusedLink) {
    tracing::warn!("a link of the predecessor was not taken over and will reconnect: {refused}");
}
