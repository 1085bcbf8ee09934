//! [`PartReader`] and [`PartWriter`]: the two ends of any stream, as parts or as bytes.
//!
//! A stream's time limit runs only while the application waits for a read or a write. A wait is *tracked* if
//! it has a future of ours, whose drop tells the layer that the application has given up. A caller of
//! `AsyncRead`, `AsyncWrite` or `Stream` can stop polling without any notice, so its wait is *untracked*. At
//! the time limit the layer wakes that caller, and fails the stream only if it is then polled again promptly.

use std::future::poll_fn;
use std::io;
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use replink_requests::internals::{Token, Waiter};
use replink_requests::{ErrorKind, PeerError};
use tokio::io::ReadBuf;
use tokio::task::coop;

use super::conversation::Conversation;
use super::shared::{Shared, yield_on_error};

/// The largest part that one `AsyncWrite` call makes.
const WRITE_MAX: usize = 64 * 1024;

pub(super) struct PartReader {
    pub(super) conversation: Conversation,
    /// The rest of a part that `AsyncRead` has begun.
    rest: Bytes,
    /// How the stream has ended, and whether `poll_part` has returned that.
    end: Option<(Result<(), PeerError>, bool)>,
}

impl PartReader {
    /// Creates the reader of a stream, which may have failed to open.
    pub(super) fn new(conversation: Conversation, opened: Result<(), PeerError>) -> Self {
        Self { conversation, rest: Bytes::new(), end: opened.is_err().then_some((opened, false)) }
    }

    /// Waits for the next part. The time limit stops if the future is dropped.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, PeerError>> {
        let shared = Arc::clone(&self.conversation.shared);
        let wait = cancel_wait_on_drop(&shared, self.conversation.token);
        let part = poll_fn(|context| self.poll_tracked(context)).await;
        // The read has ended, so there is no wait to cancel.
        DropGuard::dismiss(wait);
        part
    }

    /// Polls for the next part, for a caller that may stop polling without notice.
    pub(super) fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, PeerError>>> {
        let part = self.poll_tracked(context);
        if part.is_pending() {
            untrack_wait(&self.conversation);
        }
        part
    }

    /// Returns the next part. An error is returned once, and `None` after it.
    fn poll_tracked(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, PeerError>>> {
        let budget = ready!(coop::poll_proceed(context));
        let part = if self.rest.is_empty() {
            ready!(self.poll_layer(context))
        } else {
            Some(std::mem::take(&mut self.rest))
        };
        budget.made_progress();
        Poll::Ready(part.map(Ok).or_else(|| {
            let (end, was_returned) = self.end.as_mut()?;
            end.clone().err().filter(|_| !std::mem::replace(was_returned, true)).map(Err)
        }))
    }

    /// Implements `AsyncRead`. An incomplete stream keeps failing, so that it never looks like the end of a
    /// file.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.rest.is_empty() && buffer.remaining() > 0 {
            match ready!(self.poll_part(context)) {
                Some(Ok(part)) => self.rest = part,
                Some(Err(_)) | None => {
                    return Poll::Ready(self.end.clone().map_or(Ok(()), |(end, _)| end.map_err(io_error)));
                }
            }
        }
        buffer.put_slice(&self.rest.split_to(self.rest.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }

    /// Takes a part from the layer, or records the end of the stream.
    fn poll_layer(&mut self, context: &Context<'_>) -> Poll<Option<Bytes>> {
        if self.end.is_some() {
            return Poll::Ready(None);
        }
        let Conversation { shared, token, .. } = &self.conversation;
        let now = shared.clock.now();
        let read = ready!(shared.with(|state| {
            let read = state.layer.poll_read(*token, now);
            state.wait_if_pending(read, *token, context)
        }));
        if let Ok(Some(part)) = read {
            return Poll::Ready(Some(part));
        }
        self.end = Some((read.map(drop), false));
        self.conversation.close();
        Poll::Ready(None)
    }
}

pub(super) struct PartWriter {
    pub(super) conversation: Conversation,
    /// The place in the wait queue of an `AsyncWrite` call.
    waiter: Waiter,
}

impl PartWriter {
    pub(super) fn new(conversation: Conversation) -> Self {
        Self { conversation, waiter: Waiter::default() }
    }

    /// Queues a part or, with `None`, the end of the stream.
    pub(super) async fn write(&mut self, part: Option<&Bytes>) -> Result<(), PeerError> {
        self.cancel_send();
        let Conversation { shared, token, .. } = &self.conversation;
        let wait = cancel_wait_on_drop(shared, *token);
        let written =
            shared.enqueue(|layer, waiter| layer.poll_write(*token, part, waiter, shared.clock.now())).await;
        // The write has ended, so a drop during the yield below must not count as giving up.
        DropGuard::dismiss(wait);
        yield_on_error(written).await
    }

    /// Implements `AsyncWrite::poll_write`.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let Conversation { shared, token, .. } = &self.conversation;
        let payload_max = shared.with(|state| state.layer.payload_max(token.peer()));
        let part = Bytes::copy_from_slice(&bytes[..bytes.len().min(payload_max.clamp(1, WRITE_MAX))]);
        self.poll_part(context, Some(&part)).map_ok(|()| part.len())
    }

    /// Queues a part or the end for `AsyncWrite`.
    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
        part: Option<&Bytes>,
    ) -> Poll<io::Result<()>> {
        let budget = ready!(coop::poll_proceed(context));
        let Conversation { shared, token, .. } = &self.conversation;
        let now = shared.clock.now();
        let written = shared.poll_enqueue(&mut self.waiter, context, 0, |layer, waiter| {
            layer.poll_write(*token, part, waiter, now)
        });
        let Poll::Ready(written) = written else {
            untrack_wait(&self.conversation);
            return Poll::Pending;
        };
        budget.made_progress();
        Poll::Ready(written.map_err(io_error))
    }

    fn cancel_send(&mut self) {
        if self.waiter.token().is_some() {
            self.conversation.shared.with(|state| state.cancel_send(&mut self.waiter));
        }
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        self.cancel_send();
    }
}

/// Returns a guard that stops the time limit of `stream` if a future that waits for it is dropped. Dismiss it
/// when the wait is over.
fn cancel_wait_on_drop(shared: &Shared, stream: Token) -> DropGuard<(), impl FnOnce(())> {
    DropGuard::new((), move |()| shared.with_time(|layer, now| layer.cancel_wait(stream, now)))
}

fn untrack_wait(conversation: &Conversation) {
    conversation.shared.with(|state| state.layer.untrack_wait(conversation.token));
}

/// Wraps `error`, which `io::Error::downcast` returns again.
fn io_error(error: PeerError) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Timeout => io::ErrorKind::TimedOut,
        ErrorKind::StreamClosed => io::ErrorKind::BrokenPipe,
        ErrorKind::PeerDown => io::ErrorKind::ConnectionReset,
        ErrorKind::Dropped | ErrorKind::Stopped => io::ErrorKind::ConnectionAborted,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}
