//! The `Stream` and `Sink` implementations of [`FramedLink`].

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use replink_transport::frame::{GenericHeader, GoodbyeReason};
use replink_transport::{Admitted, OwnedFrame, Received};
use tokio::io::{AsyncRead, AsyncWrite};

use super::receiving::ReceiveState;
use super::{FramedLink, LinkEnd, SendFailure};

/// Yields owned frames. The last item is the error that says how the link ended.
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for FramedLink<S> {
    type Item = Result<OwnedFrame, LinkEnd>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let link = self.get_mut();
        match ready!(link.poll_frame(context)) {
            Ok(()) => match link.inbound.take() {
                Some(Received::Frame(frame)) => Poll::Ready(Some(Ok(Admitted::into_owned(frame)))),
                _ => Poll::Ready(None), // Unreachable: `poll_frame` just found a frame.
            },
            Err(LinkEnd::Over) => Poll::Ready(None),
            Err(end) => Poll::Ready(Some(Err(end))),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> FusedStream for FramedLink<S> {
    fn is_terminated(&self) -> bool {
        matches!(self.receive_state, ReceiveState::Ended)
    }
}

/// Accepts frames while the send queue has capacity. Closing the sink calls [`leave`](FramedLink::leave); the
/// peer's frames keep arriving until its own goodbye.
impl<S: AsyncWrite + Unpin> Sink<(GenericHeader, Bytes)> for FramedLink<S> {
    type Error = SendFailure;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), SendFailure>> {
        self.get_mut().poll_capacity(context)
    }

    fn start_send(self: Pin<&mut Self>, (header, body): (GenericHeader, Bytes)) -> Result<(), SendFailure> {
        self.get_mut().queue_or_overflow(&header, body)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), SendFailure>> {
        self.get_mut().poll_flushed(context)
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), SendFailure>> {
        let link = self.get_mut();
        link.leave(GoodbyeReason::SHUTDOWN);
        link.poll_flushed(context)
    }
}
