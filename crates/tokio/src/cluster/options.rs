//! The settings of a cluster that come from the embedder's code.

use std::fmt;
use std::net::TcpListener;
#[cfg(target_os = "linux")]
use std::os::unix::net::UnixStream;
use std::time::Duration;

use replink_transport::frame::ReplicaId;
use replink_transport::{Config, Event, Node, NodeOptions};

use super::StartError;

pub(super) type EventHook = Box<dyn FnMut(&Event<'_>) + Send>;

/// The options of [`Cluster::start`](super::Cluster::start). A [`ReplicaId`] or [`NodeOptions`] converts into
/// the defaults.
///
/// ```
/// use std::time::Duration;
/// use replink_tokio::{ClusterOptions, ReplicaId};
///
/// let options = ClusterOptions::new(ReplicaId(0)).request_timeout(Duration::from_secs(2));
/// ```
pub struct ClusterOptions {
    pub(crate) node: NodeOptions,
    pub(super) origin: Origin,
    pub(super) limits: Limits,
    pub(super) on_event: Option<EventHook>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) request_timeout: Duration,
    pub(super) receive_window: u64,
    pub(super) bulk_in_flight: u64,
}

/// Where the node gets its listener.
#[derive(Debug, Default)]
pub(super) enum Origin {
    #[default]
    Bind,
    Listener(TcpListener),
    #[cfg(target_os = "linux")]
    Predecessor(UnixStream, Duration),
}

impl Origin {
    /// Creates the node. This may block.
    pub(super) fn open(self, config: Config, options: NodeOptions) -> Result<Node, StartError> {
        Ok(match self {
            Self::Bind => Node::bind(config, options)?,
            Self::Listener(listener) => Node::with_listener(config, options, listener)?,
            #[cfg(target_os = "linux")]
            Self::Predecessor(stream, timeout) => {
                Node::take_over(config, options, &stream, super::shared::deadline_after(timeout).into_std())?
            }
        })
    }
}

impl ClusterOptions {
    /// Creates the default options for `replica`.
    pub fn new(replica: ReplicaId) -> Self {
        NodeOptions::new(replica).into()
    }

    /// Returns whether the options supply a listener or a predecessor.
    #[cfg(feature = "turmoil")]
    pub(crate) fn has_real_sockets(&self) -> bool {
        !matches!(self.origin, Origin::Bind)
    }

    /// Sets the time limit of requests that set none of their own. The default is 10 seconds.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.limits.request_timeout = timeout;
        self
    }

    /// Sets how many bytes of messages and requests each peer may send ahead of [`Incoming::recv`]. Bulk transfers
    /// have a second window of the same size. The default is 8 MiB.
    ///
    /// A peer's throughput is at most one window per round trip.
    ///
    /// [`Incoming::recv`]: super::Incoming::recv
    pub fn receive_window(mut self, bytes: u64) -> Self {
        self.limits.receive_window = bytes.max(1);
        self
    }

    /// Sets how many bytes of bulk transfers each peer may have on their way to this replica, if they share one
    /// lane with small messages. The default is 512 KiB.
    ///
    /// A small message waits behind at most this much, and bulk throughput is at most this much per round trip.
    /// Where round trips are long, configure a second lane instead of raising it.
    pub fn bulk_in_flight(mut self, bytes: u64) -> Self {
        self.limits.bulk_in_flight = bytes.max(1);
        self
    }

    /// Uses an open listener, such as one from a supervisor, instead of the configured address.
    pub fn listener(self, listener: TcpListener) -> Self {
        Self { origin: Origin::Listener(listener), ..self }
    }

    /// Takes the listener and the links from the process that calls
    /// [`Cluster::hand_over`](super::Cluster::hand_over) at the other end of `stream`, within `timeout`.
    #[cfg(target_os = "linux")]
    pub fn take_over(self, stream: UnixStream, timeout: Duration) -> Self {
        Self { origin: Origin::Predecessor(stream, timeout), ..self }
    }

    /// Calls `hook` with every event of the node, for metrics or logs. It runs on the cluster's task, so it must
    /// not block.
    pub fn on_event(self, hook: impl FnMut(&Event<'_>) + Send + 'static) -> Self {
        Self { on_event: Some(Box::new(hook)), ..self }
    }
}

impl From<ReplicaId> for ClusterOptions {
    fn from(replica: ReplicaId) -> Self {
        Self::new(replica)
    }
}

impl From<NodeOptions> for ClusterOptions {
    fn from(node: NodeOptions) -> Self {
        let limits = Limits {
            request_timeout: Duration::from_secs(10),
            receive_window: 8 << 20,
            bulk_in_flight: 512 << 10,
        };
        Self { node, origin: Origin::Bind, limits, on_event: None }
    }
}

impl fmt::Debug for ClusterOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterOptions")
            .field("node", &self.node)
            .field("origin", &self.origin)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
