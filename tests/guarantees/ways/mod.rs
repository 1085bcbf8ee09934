//! The ways in which a server can hold a link, behind traits that hide their differences.
//!
//! Each implementation uses only its way's documented API, as the manual tells a server to.

pub(crate) mod compio;
mod framed_link;
mod keep_alive;
mod node;
mod on_tokio;

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use ::compio::driver::DriverType;
use futures_util::future::LocalBoxFuture;
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::Peer;
use replink_transport::live::LinkEnd;
use replink_transport::{Config, OwnedFrame, ReplicaId, SendCause};
use tokio::sync::mpsc::UnboundedSender;

/// The pause before a server dials again after a failed handshake.
const REDIAL_DELAY: Duration = Duration::from_millis(50);

/// The incarnation of every server.
const INCARNATION: u64 = 7;

/// A way to hold a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Way {
    /// A node, whose server sends with a `LinkSender` and waits in `when_drained`.
    Node,
    /// A node, whose server sends with `Handle::queue_async`.
    NodeQueueAsync,
    KeepAlive,
    FramedLink,
    CompioIoUring,
    CompioPolling,
    /// `accept_over` and `dial_over`, with the layer that TLS needs. The link then has a stream that is no
    /// socket.
    CompioLayered,
}

impl Way {
    pub(crate) const ALL: [Self; 7] = [
        Self::Node,
        Self::NodeQueueAsync,
        Self::KeepAlive,
        Self::FramedLink,
        Self::CompioIoUring,
        Self::CompioPolling,
        Self::CompioLayered,
    ];

    /// Runs `work` on a new runtime of this way, unless the machine lacks it.
    pub(crate) fn block_on(self, work: impl AsyncFnOnce(Rc<dyn Runtime>)) {
        match self {
            Self::Node => on_tokio::block_on(node::serve_with_link_sender, work),
            Self::NodeQueueAsync => on_tokio::block_on(node::serve_with_queue_async, work),
            Self::KeepAlive => on_tokio::block_on(keep_alive::serve, work),
            Self::FramedLink => on_tokio::block_on(framed_link::serve, work),
            Self::CompioIoUring => compio::block_on(DriverType::IoUring, compio::Stream::Socket, work),
            Self::CompioPolling => compio::block_on(DriverType::Poll, compio::Stream::Socket, work),
            Self::CompioLayered => compio::block_on(DriverType::Poll, compio::Stream::Layered, work),
        }
    }
}

/// The thread on which a scenario and the server's tasks run.
pub(crate) trait Runtime {
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()>;

    /// Starts a server, which passes each new link to `links`. It dials until it has one, or accepts any
    /// number.
    fn serve(&self, config: &Config, place: Place, links: UnboundedSender<Link>) -> Box<dyn Server>;
}

/// Where a server runs. Replica 0 dials replica 1.
pub(crate) struct Place {
    pub(crate) replica: ReplicaId,
    pub(crate) listener: TcpListener,
    /// The address of replica 1, if this is replica 0.
    pub(crate) dials: Option<SocketAddr>,
}

pub(crate) trait Server {
    /// Applies `config` to the server's links and to its later handshakes.
    fn reload<'a>(&'a self, config: &'a Config) -> LocalBoxFuture<'a, ()>;
}

/// The server's end of a link.
pub(crate) struct Link {
    pub(crate) peer: Peer,
    pub(crate) sender: Rc<dyn Sender>,
    pub(crate) receiver: Box<dyn Receiver>,
}

/// Frames that are made as they are sent.
pub(crate) type Frames = Box<dyn Iterator<Item = OwnedFrame> + Send>;

pub(crate) trait Sender {
    /// Sends a frame, and waits for room if there is none.
    fn send(&self, frame: OwnedFrame) -> LocalBoxFuture<'_, Result<(), Refusal>>;

    /// Queues a frame, or fails if there is no room.
    fn try_send(&self, frame: OwnedFrame) -> Result<(), Refusal>;

    /// Sends one frame after the other, and waits for nothing but the link.
    fn send_all(&self, frames: Frames) -> LocalBoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            for frame in frames {
                self.send(frame).await?;
            }
            Ok(())
        })
    }

    /// Begins a graceful close, with the reason `shutdown`.
    fn close(&self);
}

pub(crate) trait Receiver {
    fn receive(&mut self) -> LocalBoxFuture<'_, Result<OwnedFrame, End>>;
}

/// Why a frame was not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    Full,
    Gone,
    Invalid(SendCause),
}

impl From<SendCause> for Refusal {
    fn from(cause: SendCause) -> Self {
        if cause.is_backpressure() {
            Self::Full
        } else if cause.is_gone() {
            Self::Gone
        } else {
            Self::Invalid(cause)
        }
    }
}

/// How a link has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// With a goodbye.
    Left(GoodbyeReason),
    /// The peer did not answer the server's goodbye.
    Unanswered,
    /// The connection was closed or reset without a goodbye.
    Lost,
    Silent,
    /// The peer's host no longer acknowledges, or a write has outlasted a close.
    TimedOut,
    Violation,
}

impl End {
    fn of_error(error: &std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::TimedOut { Self::TimedOut } else { Self::Lost }
    }
}

impl From<LinkEnd> for End {
    fn from(end: LinkEnd) -> Self {
        match end {
            LinkEnd::Left(reason) => Self::Left(reason),
            LinkEnd::Unanswered(_) => Self::Unanswered,
            LinkEnd::Closed | LinkEnd::Truncated => Self::Lost,
            LinkEnd::Silent(_) => Self::Silent,
            LinkEnd::Violation(_) => Self::Violation,
            LinkEnd::Io(error) => Self::of_error(&error),
            other => panic!("the link has ended with {other:?}"),
        }
    }
}
