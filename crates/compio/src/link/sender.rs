//! [`AsyncSender`], the sending side of a link.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::{fmt, mem};

use replink_transport::frame::GoodbyeReason;
use replink_transport::{Bytes, GenericHeader, SendCause, SendError};

use super::shared::{Shared, State};

/// Sends frames on an [`AsyncLink`](crate::AsyncLink). Each task of the link's thread can have a clone.
///
/// Frames wait in a queue that `cluster.link.send_queue_frames` and `send_queue_bytes` bound. The link writes them by
/// itself, as soon as the sending task waits for something. All frames that were queued until then share one write.
/// While a link carries one frame between two waits, each is written at once.
///
/// To send a header and its body from one buffer of yours, split it with
/// [`OwnedFrame::from_buffer`](replink_transport::OwnedFrame::from_buffer).
#[derive(Clone)]
pub struct AsyncSender(pub(super) Rc<Shared>);

impl AsyncSender {
    /// Queues a frame, or fails if the queue is full.
    ///
    /// # Errors
    ///
    /// Returns the frame in a [`SendError`]. Its cause is [`SendCause::HandedOff`] if the link has moved to another
    /// thread.
    pub fn queue(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendError> {
        let body = body.into();
        match &mut *self.0.state.borrow_mut() {
            State::Live(driver) => driver.queue(header, body),
            State::Gone { cause, .. } => Err(SendError::new(*header, body, *cause)),
        }
    }

    /// Queues a frame, and waits for room if the queue is full. If the future is dropped, the frame was not queued.
    ///
    /// It also yields to the thread's other tasks now and then, so a loop of sends does not stop the link's pings.
    ///
    /// The wait has no time limit, because a peer may be alive and still not read. Two ends that both wait here, and do
    /// not receive meanwhile, wait forever.
    ///
    /// # Errors
    ///
    /// The same as [`queue`](Self::queue), apart from backpressure.
    pub async fn send(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendError> {
        let mut body = body.into();
        poll_fn(|context| {
            let mut state = self.0.state.borrow_mut();
            let driver = match &mut *state {
                State::Live(driver) => driver,
                State::Gone { cause, .. } => {
                    return Poll::Ready(Err(SendError::new(*header, mem::take(&mut body), *cause)));
                }
            };
            ready!(driver.poll_turn(context));
            match driver.queue(header, mem::take(&mut body)) {
                Err(full) if full.is_backpressure() => {
                    body = full.into_frame().1;
                    driver.register_sender(context.waker());
                    Poll::Pending
                }
                result => Poll::Ready(result),
            }
        })
        .await
    }

    /// Waits until the stream has accepted the frames that were queued before this future first ran. It may be dropped.
    ///
    /// # Errors
    ///
    /// Fails if the link ends first, and those frames may then be lost. After [`SendCause::HandedOff`] they have moved
    /// with the link.
    pub async fn flush(&self) -> Result<(), SendCause> {
        let mut target = None;
        poll_fn(|context| match &mut *self.0.state.borrow_mut() {
            State::Live(driver) if driver.written() >= *target.get_or_insert(driver.frames_end()) => {
                Poll::Ready(Ok(()))
            }
            State::Live(driver) => {
                driver.register_sender(context.waker());
                driver.failure().map_or(Poll::Pending, |cause| Poll::Ready(Err(cause)))
            }
            &mut State::Gone { cause, written, frames_end } => {
                Poll::Ready(if written >= target.unwrap_or(frames_end) { Ok(()) } else { Err(cause) })
            }
        })
        .await
    }

    /// Begins a graceful close ([C-3](crate::transport::protocol#c-3)). The link sends its queued frames and then a
    /// goodbye with `reason`, and accepts no more frames.
    ///
    /// The peer's frames keep arriving until its own goodbye, for at most `heartbeat_timeout`.
    pub fn leave(&self, reason: GoodbyeReason) {
        if let State::Live(driver) = &mut *self.0.state.borrow_mut() {
            driver.leave(reason);
        }
    }
}

impl fmt::Debug for AsyncSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncSender").finish_non_exhaustive()
    }
}
