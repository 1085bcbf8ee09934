//! What comes on a link.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use replink_transport::exchange::{LINGER_BYTES_MAX, LINGER_TIME_MAX};
use replink_transport::frame::{GoodbyeReason, Version};
use replink_transport::handshake::ControlMessage;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::{Admitted, Found, InboundError, OwnedFrame, Received};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::heartbeat::Due;
use super::sending::{Caller, SendState};
use super::{FramedLink, LinkEnd};

/// The size of the stack buffer for reads on an idle link, which holds no receive buffer. It fits a few
/// control frames.
const IDLE_READ_LEN: usize = 1024;

/// The number of frames between two checks for a due ping. Reading the clock costs about a tenth as much as a
/// small frame.
const PING_CHECK_FRAMES: u8 = 4;

/// The state of the receive side.
pub(super) enum ReceiveState {
    Open,
    /// The peer's goodbye has arrived. Until `until`, the link writes its queued frames and its own goodbye,
    /// then reads the stream to its end. The stream may have trailing bytes, such as a TLS `close_notify`,
    /// and closing a socket with unread bytes resets it and discards unsent data.
    Left {
        reason: GoodbyeReason,
        until: Instant,
        discarded: usize,
    },
    /// The peer violated the protocol and is being sent a goodbye. Its input is discarded, so that a reset
    /// does not destroy the goodbye.
    Violation {
        error: InboundError,
        until: Instant,
        discarded: usize,
    },
    /// The link's end has been returned to the caller.
    Ended,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FramedLink<S> {
    /// Waits for the next frame and borrows it from the receive buffer. Cancel safe.
    ///
    /// The link keeps pinging the peer while the caller works through a backlog, but only from within this
    /// method. Move work on one frame that takes longer than a sixth of `heartbeat_timeout` to another task,
    /// or the peer may consider this end dead.
    ///
    /// # Errors
    ///
    /// Returns a [`LinkEnd`] when there are no more frames. Later calls return [`LinkEnd::Over`].
    pub async fn receive(&mut self) -> Result<Admitted<'_>, LinkEnd> {
        poll_fn(|context| self.poll_frame(context)).await?;
        match self.inbound.take() {
            Some(Received::Frame(frame)) => Ok(frame),
            _ => Err(LinkEnd::Over), // Unreachable: `poll_frame` just found a frame.
        }
    }

    /// Waits for the next frame and returns it as an owned value. Cancel safe.
    ///
    /// # Errors
    ///
    /// Yields a [`LinkEnd`] once when there are no more frames. Later calls return `None`.
    pub async fn next(&mut self) -> Option<Result<OwnedFrame, LinkEnd>> {
        match self.receive().await {
            Err(LinkEnd::Over) => None,
            received => Some(received.map(Admitted::into_owned)),
        }
    }

    /// Closes the link gracefully and waits for the peer's goodbye, for at most `heartbeat_timeout`
    /// ([C-3](crate::transport::protocol#c-3)).
    ///
    /// Queued frames are sent first. Frames that still arrive are discarded; to get them, call
    /// [`FramedLink::leave`] and receive until the link ends.
    ///
    /// # Errors
    ///
    /// Returns the [`LinkEnd`] if the close was not graceful. Queued frames may then have been lost.
    pub async fn close(mut self) -> Result<(), LinkEnd> {
        let version = self.peer().version;
        self.leave(GoodbyeReason::SHUTDOWN);
        let says_goodbye = version == Version::V2 && !matches!(self.send_state, SendState::Failed { .. });
        let end = loop {
            if let Err(end) = self.receive().await {
                break end;
            }
        };
        match end {
            LinkEnd::Left(_) | LinkEnd::Over => {}
            // H-13: version 1 has no goodbye.
            LinkEnd::Closed if version == Version::V1 => {}
            end => return Err(end),
        }
        // An unsent goodbye is harmless. Any other unsent frame is a loss.
        let waiting = self.outbound.queued_frames() + self.unflushed.unwrap_or(0);
        if self.overflow.is_some() || waiting > usize::from(says_goodbye) {
            return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
        }
        Ok(())
    }

    /// Drives the link until `inbound` holds a complete application frame, or the link ends.
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Result<(), LinkEnd>> {
        loop {
            match self.receive_state {
                ReceiveState::Open => {}
                ReceiveState::Left { reason, until, .. } => {
                    ready!(self.poll_goodbye_sent(until, context));
                    ready!(self.poll_discard(until, context));
                    return self.end(LinkEnd::Left(reason));
                }
                ReceiveState::Violation { error, until, .. } => {
                    ready!(self.poll_discard(until, context));
                    return self.end(error.into());
                }
                ReceiveState::Ended => return Poll::Ready(Err(LinkEnd::Over)),
            }
            match self.inbound.find() {
                Ok(Some(Found::Frame(_))) => {
                    self.active = true;
                    self.frame_count = self.frame_count.wrapping_add(1);
                    if self.frame_count.is_multiple_of(PING_CHECK_FRAMES) {
                        self.ping_if_due(context);
                    }
                    return Poll::Ready(Ok(()));
                }
                Ok(Some(Found::Control)) => self.handle_control(),
                Ok(None) => match self.poll_write_then_read(context) {
                    Poll::Ready(Ok(0)) if self.inbound.is_at_frame_boundary() => {
                        return self.end(LinkEnd::Closed);
                    }
                    Poll::Ready(Ok(0)) => return self.end(LinkEnd::Truncated),
                    Poll::Ready(Ok(_)) => {}
                    Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                    Poll::Ready(Err(error)) => return self.end(error.into()),
                    Poll::Pending => {
                        let end = ready!(self.poll_idle(context));
                        return self.end(end);
                    }
                },
                Err(error @ InboundError::LateReject(_)) => return self.end(error.into()), // H-9
                Err(error) => self.close_for_violation(error),
            }
        }
    }

    /// Sends a due ping, and any queued frames, while the caller works through buffered frames. Nothing is
    /// read meanwhile, so the peer's pings go unanswered.
    fn ping_if_due(&mut self, context: &Context<'_>) {
        if matches!(self.send_state, SendState::Open) && self.heartbeat.take_ping() {
            self.outbound.ping();
            self.wakers.set_receiver(context.waker());
            // A write error is recorded in `send_state`. Keep reading, as the peer may have sent a reason.
            let _ = self.poll_outgoing(Caller::Receiver);
        }
    }

    /// Ends both directions and wakes the sending task.
    fn end(&mut self, end: LinkEnd) -> Poll<Result<(), LinkEnd>> {
        self.receive_state = ReceiveState::Ended;
        if matches!(self.send_state, SendState::Open | SendState::Leaving { .. }) {
            let kind = match &end {
                LinkEnd::Io(error) => error.kind(),
                _ => io::ErrorKind::NotConnected,
            };
            self.send_state = SendState::Failed { kind, until: Instant::now() };
        }
        self.wakers.wake_sender();
        Poll::Ready(Err(end))
    }

    /// C-3: sends the peer a goodbye that names its violation.
    fn close_for_violation(&mut self, error: InboundError) {
        let until = Instant::now() + LINGER_TIME_MAX;
        if let Some(owed) = DownReason::Lost(Loss::Violation(error)).owed() {
            self.leave(owed);
        }
        self.receive_state = ReceiveState::Violation { error, until, discarded: 0 };
    }

    fn handle_control(&mut self) {
        let Some(Received::Control(control)) = self.inbound.take() else { return };
        if !std::mem::take(&mut self.active) {
            self.inbound.relax();
            self.outbound.relax();
            self.idle = self.inbound.holds_nothing();
        }
        match control {
            ControlMessage::Ping { counter } => {
                if let SendState::Open = self.send_state {
                    self.outbound.pong(counter);
                }
            }
            ControlMessage::Pong { .. } => {}
            ControlMessage::Goodbye(reason) => {
                self.leave(reason);
                let until = Instant::now() + self.heartbeat.leave_max();
                self.receive_state = ReceiveState::Left { reason, until, discarded: 0 };
            }
        }
    }

    /// Writes pending output, then reads. Under constant inbound traffic this is the only chance to write,
    /// and the peer closes a link that does not answer its pings.
    fn poll_write_then_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if !self.outbound.is_empty()
            || self.unflushed.is_some()
            || matches!(self.send_state, SendState::Leaving { .. })
        {
            self.wakers.set_receiver(context.waker());
            // A write error is recorded in `send_state`. Keep reading, as the peer may have sent a reason.
            let _ = self.poll_outgoing(Caller::Receiver);
        }
        self.poll_read(context)
    }

    /// Reads once, directly into the receive buffer unless the link is idle.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        if self.idle {
            let mut bytes = [0; IDLE_READ_LEN];
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(stream.poll_read(context, &mut buffer))?;
            self.idle = false;
            let taken = self.inbound.push(buffer.filled());
            debug_assert_eq!(taken, buffer.filled().len(), "an empty receive buffer takes a whole idle read");
            return Poll::Ready(Ok(taken));
        }
        let [body, ahead] = self.inbound.room();
        let room = if body.is_empty() { ahead } else { body };
        if room.is_empty() {
            // A read into an empty buffer returns 0, which would look like the end of the stream.
            return Poll::Ready(Err(io::ErrorKind::ResourceBusy.into()));
        }
        let mut buffer = ReadBuf::new(room);
        ready!(stream.poll_read(context, &mut buffer))?;
        let received = buffer.filled().len();
        self.inbound.received(received);
        Poll::Ready(Ok(received))
    }

    /// Runs when there is nothing to read: writes pending output, pings the peer, and waits for the next
    /// deadline.
    fn poll_idle(&mut self, context: &mut Context<'_>) -> Poll<LinkEnd> {
        self.wakers.set_receiver(context.waker());
        let (saw_activity, mid_frame) = (self.inbound.take_life(), !self.inbound.is_at_frame_boundary());
        loop {
            // A write error is recorded in `send_state`. Keep reading, as the peer may have sent a reason.
            let _ = self.poll_outgoing(Caller::Receiver);
            match self.send_state {
                SendState::Open => match ready!(self.heartbeat.poll(saw_activity, mid_frame, context)) {
                    Due::Ping => {
                        self.outbound.ping();
                    }
                    Due::Silent(silence) => return Poll::Ready(LinkEnd::Silent(silence)),
                },
                SendState::Leaving { until, .. } | SendState::Finished { until } => {
                    ready!(self.heartbeat.poll_until(until, context));
                    return Poll::Ready(LinkEnd::Unanswered(self.heartbeat.leave_max()));
                }
                SendState::Failed { kind, until } => {
                    ready!(self.heartbeat.poll_until(until, context));
                    return Poll::Ready(LinkEnd::Io(kind.into()));
                }
            }
        }
    }

    /// Waits until the queued frames and our goodbye are written, writing has failed, or `until` has passed.
    fn poll_goodbye_sent(&mut self, until: Instant, context: &mut Context<'_>) -> Poll<()> {
        self.wakers.set_receiver(context.waker());
        if self.poll_outgoing(Caller::Receiver).is_ready() {
            return Poll::Ready(());
        }
        self.heartbeat.poll_until(until, context)
    }

    /// Discards input until the stream ends, `until` passes, or [`LINGER_BYTES_MAX`] bytes are read.
    fn poll_discard(&mut self, until: Instant, context: &mut Context<'_>) -> Poll<()> {
        self.wakers.set_receiver(context.waker());
        let _ = self.poll_outgoing(Caller::Receiver);
        let mut bytes = [0; IDLE_READ_LEN];
        while let ReceiveState::Left { discarded, .. } | ReceiveState::Violation { discarded, .. } =
            &mut self.receive_state
        {
            let mut buffer = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
                Poll::Pending => return self.heartbeat.poll_until(until, context),
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() && *discarded < LINGER_BYTES_MAX => {
                    *discarded += buffer.filled().len();
                }
                Poll::Ready(_) => return Poll::Ready(()),
            }
        }
        Poll::Ready(())
    }
}
