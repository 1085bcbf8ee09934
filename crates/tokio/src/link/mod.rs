//! [`FramedLink`]: an established link over an async stream.
//!
//! The link has no task of its own; its methods do all I/O. Each direction has its own state, [`ReceiveState`]
//! and [`SendState`]. `poll_frame` drives the receive side and also writes, so that pongs and queued frames go
//! out. `poll_outgoing` drives the send side.

mod as_stream;
mod end;
mod heartbeat;
mod receiving;
mod sending;
mod wakers;

use std::fmt;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use replink_transport::frame::{ClusterId, Flags, GenericHeader};
use replink_transport::handshake::{Authenticated, Peer};
use replink_transport::memory::FrameMemory;
use replink_transport::{Inbound, Lack, Outbound, OutboundLimits};

use crate::StreamEndpoint;
use heartbeat::Heartbeat;
use receiving::ReceiveState;
use sending::SendState;
use wakers::TaskWakers;

pub use end::{LinkEnd, SendFailure};

/// An authenticated link that sends and receives frames over a stream.
///
/// It implements [`Stream`](futures_core::Stream) and [`Sink`](futures_sink::Sink), and has equivalent
/// methods. [`receive`](Self::receive) borrows a frame from the receive buffer, and [`next`](Self::next)
/// returns an owned one. [`queue`](Self::queue) batches frames, and [`send`](Self::send) waits until a frame
/// is written.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// # use replink_tokio::{StreamEndpoint, transport::{EndpointSettings, Endpoint, handshake::*}};
/// # fn endpoint(replica: u8) -> Result<StreamEndpoint, Box<dyn std::error::Error>> {
/// #     let key = Key::derive(&App::default(), &Secret::new(vec![7; 32])?);
/// #     let local = Local::new(App::default(), cluster_id("orders"), ReplicaId(replica)).incarnation(7);
/// #     let (keys, roster) = (Some(KeyRing::new(key, []).into()), (0..2).map(ReplicaId).collect());
/// #     Ok(Endpoint::new(EndpointSettings::new(local, keys, roster))?.into())
/// # }
/// use replink_tokio::transport::frame::{Command, GenericHeader, ReplicaId};
/// use replink_tokio::{LinkEnd, accept, connect};
///
/// let (ours, theirs) = tokio::io::duplex(4096); // or any other stream
/// # let (zero, one) = (endpoint(0)?, endpoint(1)?);
/// let (ours, theirs) = tokio::join!(connect(&zero, ours, ReplicaId(1)), accept(&one, theirs));
/// let (mut ours, mut theirs) = (ours?, theirs?);
///
/// let header = GenericHeader::new(ours.cluster(), Command::PREPARE, 5);
/// ours.send(&header, "hello").await?;
/// let frame = theirs.receive().await?;
/// assert_eq!((frame.header().command, frame.body()), (Command::PREPARE, &b"hello"[..]));
///
/// let (closed, end) = tokio::join!(ours.close(), theirs.receive());
/// closed?;
/// assert!(matches!(end, Err(LinkEnd::Left(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Keep it polled
///
/// The link spawns no task. It answers pings, sends its own every `heartbeat_interval`, and writes queued
/// frames only while [`receive`](Self::receive) or [`next`](Self::next) is being awaited. A peer that gets no
/// answer for its `heartbeat_timeout` closes the link, so always keep one of the two running. To use one task
/// per direction, use `split` from `futures_util`.
///
/// # Heartbeats
///
/// Both ends ping, as nodes do. If `heartbeat_interval` is zero, this end pings only while a frame is
/// arriving ([C-2](crate::transport::protocol#c-2)). A link whose peer is silent for `heartbeat_timeout` ends
/// with [`LinkEnd::Silent`]. Without heartbeats, and on version 1 links, only the stream can detect a dead
/// peer; on a socket, enable `SO_KEEPALIVE`.
///
/// # Cancel safety
///
/// Dropping a future loses no received or queued frame, and the next call resumes any partial I/O. A frame
/// passed to [`send`](Self::send) is queued whole or not at all.
pub struct FramedLink<S> {
    stream: S,
    inbound: Inbound,
    outbound: Outbound,
    limits: OutboundLimits,
    receive_state: ReceiveState,
    send_state: SendState,
    /// One frame accepted beyond the queue's limit. `ready` promises capacity before the frame's size is
    /// known.
    overflow: Option<(GenericHeader, Bytes)>,
    /// `Some` if the stream may have buffered bytes since its last flush. Holds the number of frames that end
    /// in those bytes.
    unflushed: Option<usize>,
    wakers: Arc<TaskWakers>,
    write_waker: Waker,
    heartbeat: Heartbeat,
    /// Whether any frame was sent or received since the last control frame arrived.
    active: bool,
    /// Whether the link is idle and has released its receive buffer.
    idle: bool,
    /// A wrapping count of received frames, used to read the clock only on every few.
    frame_count: u8,
    lack: Option<Lack>,
    cluster: ClusterId,
}

impl<S> FramedLink<S> {
    /// Creates a link from a completed handshake, which the caller may have driven itself. `inside_tls` is
    /// whether the handshake was bound to a TLS session. Logs a warning if the link lacks protection that
    /// `endpoint` prefers.
    pub fn opened(link: Authenticated<S>, endpoint: &StreamEndpoint, inside_tls: bool) -> Self {
        let peer = *link.peer();
        let StreamEndpoint { endpoint: handshakes, .. } = endpoint;
        let lack = handshakes.lack(&peer, inside_tls);
        for warning in handshakes.warnings(&peer, inside_tls) {
            tracing::warn!(replica = %handshakes.local().replica, peer = %peer.replica, "{warning}");
        }
        let (stream, session) = link.into_parts();
        let cluster = session.cluster();
        let (receiving, sending) = session.split();
        let limits = handshakes.outbound_limits();
        let wakers = Arc::<TaskWakers>::default();
        Self {
            stream,
            inbound: Inbound::new(receiving, limits.frame_size),
            outbound: Outbound::new(sending, limits),
            limits,
            receive_state: ReceiveState::Open,
            send_state: SendState::Open,
            overflow: None,
            unflushed: None,
            write_waker: Waker::from(Arc::clone(&wakers)),
            wakers,
            heartbeat: Heartbeat::new(endpoint, peer.version),
            active: false,
            idle: false,
            frame_count: 0,
            lack,
            cluster,
        }
    }

    /// Receives frames into memory that the embedder provides. Call this before receiving anything.
    pub fn with_memory(self, memory: Arc<dyn FrameMemory>) -> Self {
        Self { inbound: self.inbound.with_memory(memory), ..self }
    }

    /// Returns the peer and the negotiated parameters.
    pub fn peer(&self) -> &Peer {
        self.inbound.peer()
    }

    /// Returns the cluster id that every frame must carry ([F-3](crate::transport::protocol#f-3)).
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns whether the link's traffic is encrypted and authenticated (section 5).
    pub fn is_sealed(&self) -> bool {
        self.peer().flags.contains(Flags::SEALED)
    }

    /// Returns the protection that this end prefers but the peer has disabled, if any.
    pub fn lack(&self) -> Option<Lack> {
        self.lack
    }

    /// Returns the underlying stream.
    pub fn stream(&self) -> &S {
        &self.stream
    }
}

impl<S> fmt::Debug for FramedLink<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FramedLink").field("peer", self.peer()).finish_non_exhaustive()
    }
}
