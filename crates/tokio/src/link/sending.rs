//! What goes on a link.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use replink_transport::exchange::LINGER_TIME_MAX;
use replink_transport::frame::{GenericHeader, GoodbyeReason};
use replink_transport::{SendCause, SendError};
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::{FramedLink, SendFailure};

/// The maximum number of slices in one vectored write.
const SLICES: usize = 64;

/// The state of the send side.
pub(super) enum SendState {
    Open,
    /// The link is closing: it writes the queued frames, then the goodbye, then shuts the stream down.
    /// `goodbye` is `None` once it is queued. The peer must answer by `until`.
    Leaving {
        goodbye: Option<GoodbyeReason>,
        until: Instant,
    },
    /// Everything is written and the stream is shut down. The peer must answer by `until`.
    Finished {
        until: Instant,
    },
    /// Writing has failed. The peer's frames are still delivered until `until`.
    Failed {
        kind: io::ErrorKind,
        until: Instant,
    },
}

/// The task that is driving the writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Receiver,
    Sender,
}

impl<S> FramedLink<S> {
    /// Queues a frame without writing it, so that frames are batched. It is written by
    /// [`flush`](Self::flush), or during the next [`receive`](Self::receive).
    ///
    /// # Errors
    ///
    /// Returns [`SendFailure::Refused`] with the frame. If the cause is [`SendCause::Backpressure`], the
    /// queue is full: await [`ready`](Self::ready), after which one frame of any valid size is accepted.
    pub fn queue(&mut self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendFailure> {
        let body = body.into();
        let cause = match self.send_state {
            SendState::Open => {
                self.queue_overflow();
                if self.overflow.is_none() {
                    let has_capacity = self.has_capacity();
                    self.active = true;
                    return match self.outbound.push(header, body) {
                        // `ready` promised capacity without knowing the frame's size.
                        Err(full) if has_capacity && full.is_backpressure() => {
                            self.overflow = Some(full.into_frame());
                            Ok(())
                        }
                        pushed => Ok(pushed?),
                    };
                }
                let (frames, bytes) = (self.outbound.queued_frames(), self.outbound.queued_bytes());
                SendCause::Backpressure { frames, bytes }
            }
            SendState::Leaving { .. } | SendState::Finished { .. } => SendCause::Leaving,
            SendState::Failed { kind, .. } => SendCause::Failed(kind),
        };
        Err(SendError::new(*header, body, cause).into())
    }

    /// Begins a graceful close ([C-3](crate::transport::protocol#c-3)). The link sends its queued frames and
    /// then a goodbye with `reason`, and accepts no more frames.
    ///
    /// The peer's frames keep arriving until its own goodbye, so keep receiving until the link ends.
    pub fn leave(&mut self, reason: GoodbyeReason) {
        if let SendState::Open = self.send_state {
            let until = Instant::now() + self.heartbeat.leave_max();
            self.send_state = SendState::Leaving { goodbye: Some(reason), until };
            self.write_waker.wake_by_ref(); // Waiting tasks must pick up the new deadline.
        }
    }

    /// Queues a frame, using the overflow slot if the queue is full. A `Sink` reports readiness before it
    /// knows the frame's size.
    pub(super) fn queue_or_overflow(
        &mut self,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<(), SendFailure> {
        match self.queue(header, body) {
            Err(SendFailure::Refused(full))
                if matches!(full.cause(), SendCause::Backpressure { .. }) && self.overflow.is_none() =>
            {
                self.overflow = Some(full.into_frame());
                Ok(())
            }
            result => result,
        }
    }

    /// Moves the overflow frame into the queue, if it fits by now.
    fn queue_overflow(&mut self) {
        if let Some((header, body)) = self.overflow.take()
            && let Err(refused) = self.outbound.push(&header, body)
        {
            self.overflow = Some(refused.into_frame());
        }
    }

    fn has_capacity(&self) -> bool {
        let (limits, outbound) = (&self.limits, &self.outbound);
        let few = outbound.queued_frames() < limits.queue_frames as usize;
        self.overflow.is_none()
            && (outbound.is_empty() || few && outbound.queued_bytes() < limits.queue_bytes)
    }

    fn failed(&self) -> Option<SendFailure> {
        match self.send_state {
            SendState::Failed { kind, .. } => Some(SendFailure::Failed(kind)),
            _ => None,
        }
    }
}

impl<S: AsyncWrite + Unpin> FramedLink<S> {
    /// Waits until the queue can take a frame. Cancel safe.
    ///
    /// Like [`send`](Self::send) and [`flush`](Self::flush), this does not read. Two ends that both send more
    /// than the streams can buffer before they receive will deadlock, so receive in another task.
    ///
    /// # Errors
    ///
    /// Returns [`SendFailure::Failed`] if the connection failed. On a closing link this may succeed, and
    /// `queue` then refuses the frame.
    pub async fn ready(&mut self) -> Result<(), SendFailure> {
        poll_fn(|context| self.poll_capacity(context)).await
    }

    /// Queues a frame, waiting for capacity, and then waits until the stream has accepted all queued frames.
    /// If that is more than the stream can buffer, the peer must read, and another local task must receive
    /// meanwhile.
    ///
    /// If the future is dropped early, the frame is queued whole or not at all. To know which, use
    /// [`ready`](Self::ready), [`queue`](Self::queue) and [`flush`](Self::flush) instead.
    ///
    /// # Errors
    ///
    /// Returns a [`SendFailure`] if the frame is refused or the connection fails.
    pub async fn send(&mut self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendFailure> {
        self.ready().await?;
        self.queue_or_overflow(header, body.into())?;
        self.flush().await
    }

    /// Waits until the stream has accepted all queued frames. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`SendFailure::Failed`] if the connection failed.
    pub async fn flush(&mut self) -> Result<(), SendFailure> {
        poll_fn(|context| self.poll_flushed(context)).await
    }

    pub(super) fn poll_capacity(&mut self, context: &Context<'_>) -> Poll<Result<(), SendFailure>> {
        if !self.has_capacity() {
            self.wakers.set_sender(context.waker());
            if self.poll_outgoing(Caller::Sender).is_pending() && !self.has_capacity() {
                return Poll::Pending;
            }
            self.wakers.forget_sender();
        }
        Poll::Ready(self.failed().map_or(Ok(()), Err))
    }

    pub(super) fn poll_flushed(&mut self, context: &Context<'_>) -> Poll<Result<(), SendFailure>> {
        self.wakers.set_sender(context.waker());
        ready!(self.poll_outgoing(Caller::Sender));
        self.wakers.forget_sender();
        Poll::Ready(self.failed().map_or(Ok(()), Err))
    }

    /// Writes the queued frames and, on a closing link, the goodbye and the stream shutdown. Ready once that
    /// is done or has failed.
    ///
    /// The stream wakes the tasks registered in [`TaskWakers`], so the caller must register first.
    pub(super) fn poll_outgoing(&mut self, caller: Caller) -> Poll<()> {
        let before = self.outbound.queued_frames();
        let result = self.poll_write();
        if caller == Caller::Receiver && (result.is_ready() || self.outbound.queued_frames() < before) {
            self.wakers.wake_sender();
        }
        if let Err(error) = ready!(result) {
            let (kind, until) = (error.kind(), Instant::now() + LINGER_TIME_MAX);
            self.send_state = SendState::Failed { kind, until };
            self.write_waker.wake_by_ref();
        }
        Poll::Ready(())
    }

    fn poll_write(&mut self) -> Poll<io::Result<()>> {
        if matches!(self.send_state, SendState::Failed { .. }) {
            return Poll::Ready(Ok(()));
        }
        let write_waker = self.write_waker.clone();
        let mut context = Context::from_waker(&write_waker);
        loop {
            self.queue_overflow();
            if let (None, SendState::Leaving { goodbye, .. }) = (&self.overflow, &mut self.send_state)
                && let Some(reason) = goodbye.take()
            {
                self.outbound.goodbye(reason);
            }
            if self.outbound.is_empty() {
                break;
            }
            let written = ready!(self.poll_write_once(&mut context))?;
            let before = self.outbound.queued_frames();
            self.outbound.advance(written);
            let whole = before - self.outbound.queued_frames();
            self.unflushed = Some(self.unflushed.unwrap_or(0) + whole);
        }
        if self.unflushed.is_some() {
            ready!(Pin::new(&mut self.stream).poll_flush(&mut context))?;
            self.unflushed = None;
        }
        if let SendState::Leaving { until, .. } = self.send_state {
            ready!(Pin::new(&mut self.stream).poll_shutdown(&mut context))?;
            self.send_state = SendState::Finished { until };
        }
        Poll::Ready(Ok(()))
    }

    /// Makes one write call with the front of the queue.
    fn poll_write_once(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); SLICES];
        let count = self.outbound.slices(&mut slices);
        let slices = &slices[..count];
        let stream = Pin::new(&mut self.stream);
        let written = match slices {
            // S-4: the record numbers are exhausted.
            [] => Ok(0),
            [only] => ready!(stream.poll_write(context, only)),
            [first, ..] if !stream.is_write_vectored() => ready!(stream.poll_write(context, first)),
            slices => ready!(stream.poll_write_vectored(context, slices)),
        };
        Poll::Ready(match written {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                // The stream registered no waker, so schedule the retry here.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            written => written,
        })
    }
}
