//! Passing a node's listener and links to another process, for upgrades without reconnecting. Linux only.
//!
//! [`Handle::hand_over`] and [`Node::take_over`] do this over a Unix socket.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;

use super::collector::{Collector, ExportedLink, InheritedLinks};
use crate::SendCause;
use crate::config::{Config, DriverChoice, UnusableConfig};
use crate::debug::debug_as_display;
use crate::driver::{Socket, SystemDriver};
use crate::hand_off::{HandOffError, Predecessor, RefusedLink, Successor, Taken};
use crate::mesh::MeshSettings;
use crate::node::handle::Handle;
use crate::node::layer::hand_off::LayerHandOff;
use crate::node::link::{OpenLink, SharedLink};
use crate::node::mailbox::ControlCommand;
use crate::node::settings::Settings;
use crate::node::shared::Shared;
use crate::node::{BindError, Node, NodeOptions};

/// File descriptors kept free for the shards while inherited links are received.
const RESERVED_DESCRIPTORS: usize = 64;

/// The longest wait for the message layers to write what they have accepted after their drain, and again for them to
/// prepare their links.
const LAYER_STEP_MAX: Duration = Duration::from_secs(2);

/// The result of [`Handle::hand_over`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct HandedOver {
    /// The number of links that the successor has taken.
    pub links: usize,
    /// One error for each link that was closed instead. The peers reconnect those.
    pub lost: Vec<HandOffError>,
    /// The number of messages, requests and replies that a `Messenger` or `Cluster` had accepted, and that may not
    /// arrive. That includes those in the link to a peer that has fallen silent or is too slow for the drain, which
    /// arrive if it catches up. A peer that misses any sees a reconnect.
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
    shared.mailboxes.send_to_control(ControlCommand::HandOff(Arc::clone(&collector)));
    Some(collector)
}

/// Runs the predecessor's side of the transfer, for [`Handle::hand_over`].
pub(in crate::node) fn hand_over(
    node: &Handle,
    stream: &UnixStream,
    deadline: Instant,
) -> Result<HandedOver, HandOverError> {
    if node.is_stopped() || node.shared.lifecycle.is_stopping() {
        return Err(HandOverError::Stopping); // The successor would get the listener but no links.
    }
    let (initial, settings) = (node.shared.settings.current(), OnceCell::new());
    let mut predecessor =
        Predecessor::begin(stream, &initial.endpoint, deadline).map_err(HandOverError::NotBegun)?;
    let now = Instant::now();
    let time_left = deadline.saturating_duration_since(now);
    let drain_until = now + time_left / 2;
    let step_max = LAYER_STEP_MAX.min(time_left / 8);
    // The layers drain before the listener is sent, so the node keeps running if the successor fails meanwhile.
    let layers = LayerHandOff::begin(&node.shared, drain_until).ok_or(HandOverError::Stopping)?;
    wait_for_step(&layers, drain_until + step_max);
    // Duplicate it only now. A copy held while waiting would keep the port open through a shutdown.
    let listener = node.shared.listener.try_clone().map_err(HandOverError::Listener)?;
    if let Some(listener) = &listener {
        predecessor.listener(listener).map_err(HandOverError::NotBegun)?;
    }
    if !layers.begin_export() {
        return Err(HandOverError::Stopping);
    }
    wait_for_step(&layers, Instant::now() + step_max);
    let up = node.shared.routes.all();
    // Read the settings again, because a reload may have happened while waiting for the successor.
    let until = export_deadline(&node.shared.settings.current().mesh, deadline);
    let collector = export_links(&node.shared, Some(until)).ok_or(HandOverError::Stopping)?;
    let (links, requested) = collector.wait(until);
    // The successor keeps no link unless the whole transfer succeeds.
    let mut done = HandedOver { undelivered: node.shared.layer.undelivered(&[]), ..HandedOver::default() };
    // A reload may also have changed the links' keys.
    predecessor.set_endpoint(&settings.get_or_init(|| node.shared.settings.current()).endpoint);
    let was_exported = |id| links.iter().any(|link| link.shared.id() == id);
    let is_late = |link: &SharedLink<_>| {
        !was_exported(link.id()) && matches!(link.outbound.ended(), None | Some(SendCause::HandedOff))
    };
    let up: BTreeMap<_, _> = up.into_iter().chain(requested).map(|link| (link.id(), link)).collect();
    for late in up.into_values().filter(|link| is_late(link)) {
        // Its shard is stuck. The successor's new link would otherwise wait for this one to end.
        late.abort();
        done.lost.push(HandOffError::Late);
    }
    let mut transferred = Vec::new();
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
        Ok(()) => Ok(HandedOver { undelivered: node.shared.layer.undelivered(&transferred), ..done }),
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

/// Blocks until the layers have finished their current step, or `deadline` has passed.
fn wait_for_step<S: Socket>(layers: &LayerHandOff<S>, deadline: Instant) {
    while !layers.is_step_over() && Instant::now() < deadline {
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
