//! The sending side of a compio link: the send queue, heartbeats and the writer task.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use compio::BufResult;
use compio::buf::IoVectoredBuf;
use compio::io::AsyncWrite;
use compio::net::TcpStream;
use compio::time::{timeout, timeout_at};
use replink_transport::Outbound;
use replink_transport::config::LinkConfig;
use replink_transport::frame::{GoodbyeReason, Version};
use replink_transport::memory::{SLICES_MAX, SendBatch};
use replink_transport::mesh::{ARRIVING_INTERVAL, LEAVE_MAX};

use super::Bell;
use crate::Failure;
use crate::protocol::OutgoingFrame;

/// A timeout long enough never to expire.
const NEVER: Duration = Duration::from_secs(1 << 32);

/// A link's send queue. Any task on the thread can queue frames, and one task writes them.
pub struct Sending {
    outbound: RefCell<Outbound>,
    /// Whether a goodbye is queued. Nothing is sent after it.
    is_closing: Cell<bool>,
    /// Whether the writer task has exited.
    is_finished: Cell<bool>,
    writer_wakeup: Bell,
    space_available: Bell,
    /// The ping interval. With heartbeats off, pings are sent only while a frame is arriving (C-2).
    interval: Duration,
    has_heartbeats: bool,
    is_arriving: Cell<bool>,
    /// How long the peer may stay silent, or leave the send queue full.
    idle_timeout: Duration,
}

impl Sending {
    pub(super) fn new(outbound: Outbound, config: &LinkConfig) -> Rc<Self> {
        // Protocol version 1 has no pings.
        let has_heartbeats = !config.heartbeat_interval.is_zero() && outbound.peer().version == Version::V2;
        let [interval, idle_timeout] = if has_heartbeats {
            [config.heartbeat_interval, config.heartbeat_timeout]
        } else {
            [ARRIVING_INTERVAL, NEVER]
        };
        Rc::new(Self {
            outbound: RefCell::new(outbound),
            is_closing: Cell::new(false),
            is_finished: Cell::new(false),
            writer_wakeup: Bell::default(),
            space_available: Bell::default(),
            interval,
            has_heartbeats,
            is_arriving: Cell::new(false),
            idle_timeout,
        })
    }

    /// Queues a frame, or returns `false` if the queue is full. A frame queued after the goodbye is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the link rejects the frame or has failed.
    pub fn try_queue(&self, frame: &OutgoingFrame) -> Result<bool, Failure> {
        if self.is_closing.get() {
            return Ok(true);
        }
        if self.is_finished.get() {
            return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
        }
        match self.outbound.borrow_mut().push(&frame.header, frame.body.clone()) {
            Err(error) if error.is_backpressure() => return Ok(false),
            result => result?,
        }
        self.writer_wakeup.ring();
        Ok(true)
    }

    /// Queues a frame, waiting for space if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the link rejects the frame or has failed, or if the queue stays full for the heartbeat
    /// timeout.
    pub async fn queue(&self, frame: &OutgoingFrame) -> Result<(), Failure> {
        let queued = self
            .space_available
            .until(|| self.try_queue(frame).map(|queued| queued.then_some(())).transpose());
        timeout(self.idle_timeout, queued).await?
    }

    /// Records whether a frame is partly received. The peer's pings are then stuck behind the rest of it.
    pub(super) fn set_arriving(&self, is_arriving: bool) {
        self.is_arriving.set(is_arriving);
    }

    pub(super) fn pong(&self, echo: u64) {
        if !self.is_closing.get() {
            self.outbound.borrow_mut().pong(echo);
            self.writer_wakeup.ring();
        }
    }

    /// Returns whether end of stream counts as a graceful close. Version 1 has no goodbye message (H-13).
    pub(super) fn closes_without_goodbye(&self) -> bool {
        self.is_closing.get() && self.outbound.borrow().peer().version == Version::V1
    }

    /// Returns the read timeout, which is capped while the link waits for the peer's goodbye.
    pub(super) fn read_timeout(&self) -> Duration {
        if self.is_closing.get() { self.idle_timeout.min(LEAVE_MAX) } else { self.idle_timeout }
    }

    /// Queues a goodbye after all waiting frames.
    pub fn leave(&self, reason: GoodbyeReason) {
        if !self.is_closing.replace(true) {
            self.outbound.borrow_mut().goodbye(reason);
            self.writer_wakeup.ring();
        }
    }

    /// The writer task: writes queued frames and pings until the goodbye has been sent.
    pub(super) async fn write(self: Rc<Self>, stream: TcpStream) -> Result<(), Failure> {
        let written = self.write_to(stream).await;
        // Wake a task that is waiting for queue space, which would otherwise wait forever.
        self.is_finished.set(true);
        self.space_available.ring();
        written
    }

    async fn write_to(&self, mut stream: TcpStream) -> Result<(), Failure> {
        let mut ping_at = Instant::now() + self.interval;
        loop {
            if ping_at <= Instant::now() && !self.is_closing.get() {
                if self.has_heartbeats || self.is_arriving.get() {
                    self.outbound.borrow_mut().ping();
                }
                ping_at = Instant::now() + self.interval;
            }
            let batch = self.writer_wakeup.until(|| match self.outbound.borrow_mut().lend() {
                None if self.is_closing.get() => Some(None),
                batch => batch.map(Some),
            });
            let batch = match timeout_at(ping_at, batch).await {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(stream.shutdown().await?),
                Err(_) => continue,
            };
            let BufResult(written, Slices(batch)) = stream.write_vectored(Slices(batch)).await;
            self.outbound.borrow_mut().take_back(batch, written?);
            self.space_available.ring();
        }
    }
}

/// Adapts a send batch to compio's vectored writes, up to the slice limit of one operation.
struct Slices(SendBatch);

impl IoVectoredBuf for Slices {
    fn iter_slice(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().take(SLICES_MAX)
    }
}

impl fmt::Debug for Sending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sending").field(&self.outbound).finish()
    }
}
