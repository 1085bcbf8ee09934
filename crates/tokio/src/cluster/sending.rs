//! [`Sending`]: the future that sends one message.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use replink_requests::internals::{Layer, Waiter};
use replink_requests::{Class, ErrorKind, PeerError};
use replink_transport::frame::ReplicaId;
use tokio::task::coop;

use super::CodecError;
use super::send_budget::SendBudget;
use super::shared::{Shared, WaitingSender};

/// It is written by hand, because nested `async fn`s would cost more than packing a small message does.
pub(super) struct Sending<'a> {
    sender: WaitingSender<'a>,
    payload: Bytes,
    /// An error that is returned once the task has budget, so that a retry loop lets other tasks run.
    error: Option<Box<PeerError>>,
    peer: ReplicaId,
    class: Class,
}

impl<'a> Sending<'a> {
    #[inline]
    pub(super) fn new(
        shared: &'a Shared,
        peer: ReplicaId,
        class: Class,
        encoded: Result<Bytes, CodecError>,
    ) -> Self {
        let (payload, error) = match encoded {
            Ok(payload) => (payload, None),
            Err(error) => (Bytes::new(), Some(Box::new(error.for_peer(peer, ErrorKind::Encode)))),
        };
        Self { sender: WaitingSender { shared, waiter: Waiter::default() }, payload, error, peer, class }
    }

    #[cold]
    fn poll_error(&mut self, context: &mut Context<'_>) -> Poll<Result<(), PeerError>> {
        ready!(coop::poll_proceed(context)).made_progress();
        Poll::Ready(self.error.take().map_or(Ok(()), |error| Err(*error)))
    }
}

impl Future for Sending<'_> {
    type Output = Result<(), PeerError>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { sender, payload, error, peer, class } = &mut *self;
        if error.is_none() {
            let len = payload.len();
            let offer = |layer: &mut Layer, waiter: &mut Waiter| {
                layer.poll_send(*peer, *class, payload, Some(waiter))
            };
            match ready!(sender.shared.poll_enqueue(&mut sender.waiter, context, len, offer)) {
                Ok(()) => {
                    SendBudget::charge_bytes(len, context);
                    return Poll::Ready(Ok(()));
                }
                Err(failure) => {
                    sender.shared.log_unsent(&failure);
                    *error = Some(Box::new(failure));
                }
            }
        }
        self.poll_error(context)
    }
}
