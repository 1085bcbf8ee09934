//! The public ends of the two kinds of stream: replies in parts, and request bodies.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::Bytes;
use futures_core::Stream;
use replink_requests::{ErrorKind, PeerError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::conversation::Conversation;
use super::parts::{PartReader, PartWriter};
use super::shared::yield_on_error;
use super::{Codec, Raw};

/// The parts of a streamed reply, in order. See [`Call::stream`](super::Call::stream). It is also a
/// [`Stream`].
///
/// A stream that is incomplete ends with an error. A part that cannot be decoded is an error too, but the
/// stream continues. Dropping the stream tells the peer to stop.
///
/// As an [`AsyncRead`], it yields the bytes of the parts without decoding them. That suits a peer that writes
/// to its [`ReplySender`] as an [`AsyncWrite`].
#[must_use = "dropping the stream cancels the request"]
pub struct ReplyStream<C: Codec = Raw>(PartReader, PhantomData<fn() -> C>);

impl<C: Codec> ReplyStream<C> {
    pub(super) fn new(conversation: Conversation) -> Self {
        Self(PartReader::new(conversation, Ok(())), PhantomData)
    }

    /// Waits for the next part. Returns `None` after the last. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<C::Reply, PeerError>> {
        let part = self.0.next().await?;
        Some(part.and_then(|part| self.0.conversation.decode_reply::<C>(part)))
    }
}

impl<C: Codec> Stream for ReplyStream<C> {
    type Item = Result<C::Reply, PeerError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let reader = &mut self.get_mut().0;
        let part = reader.poll_part(context);
        part.map(|part| part.map(|part| reader.conversation.decode_reply::<C>(part?)))
    }
}

/// The sending end of a streamed reply. See [`Responder::stream`](super::Responder::stream).
///
/// If it is dropped before [`finish`](Self::finish), the requester's stream ends with [`ErrorKind::Dropped`].
///
/// As an [`AsyncWrite`], it sends bytes without encoding them, and `shutdown` ends the reply.
#[must_use = "the requester is waiting for the rest of the reply"]
pub struct ReplySender<C: Codec = Raw>(PartWriter, PhantomData<fn() -> C>);

impl<C: Codec> ReplySender<C> {
    pub(super) fn new(conversation: Conversation) -> Self {
        Self(PartWriter::new(conversation), PhantomData)
    }

    /// Sends the next part. This waits while the requester has not read a whole window of earlier parts.
    ///
    /// This method is cancel-safe: the part is sent only if the future completes.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down, if the requester has dropped its stream, or if the part cannot be
    /// sent at all.
    pub fn send(
        &mut self,
        part: &C::Reply,
    ) -> impl Future<Output = Result<(), PeerError>> + Send + use<'_, C> {
        let encoded = self.0.conversation.shared.log_if_refused(C::encode_reply(part));
        async move {
            match encoded {
                Ok(part) => self.0.write(Some(&part)).await,
                Err(error) => {
                    yield_on_error(Err(error.for_peer(self.0.conversation.token.peer(), ErrorKind::Encode)))
                        .await
                }
            }
        }
    }

    /// Ends the reply.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down or the requester has dropped its stream.
    pub async fn finish(mut self) -> Result<(), PeerError> {
        self.0.write(None).await
    }
}

/// The sending end of a request's body. See [`Call::push`](super::Call::push). It is also an [`AsyncWrite`].
///
/// If it is dropped before [`finish`](Self::finish), the request is cancelled, and the peer's [`Body`] ends
/// with [`ErrorKind::Dropped`]. The request's time limit applies to each wait, and starts again while the
/// peer keeps reading.
#[must_use = "dropping the sender cancels the request"]
pub struct BodySender<C: Codec = Raw>(PartWriter, PhantomData<fn() -> C>);

impl<C: Codec> BodySender<C> {
    pub(super) fn new(conversation: Conversation) -> Self {
        Self(PartWriter::new(conversation), PhantomData)
    }

    /// Sends the next part. This waits until the peer reads the body, and while it has not read a whole
    /// window.
    ///
    /// This method is cancel-safe: the part is sent only if the future completes.
    ///
    /// # Errors
    ///
    /// Fails if the request has failed, or if the part does not fit in a frame. [`ErrorKind::StreamClosed`]
    /// means that the peer has stopped reading or has replied already; [`finish`](Self::finish) then
    /// returns its reply.
    pub async fn send(&mut self, part: &Bytes) -> Result<(), PeerError> {
        self.0.write(Some(part)).await
    }

    /// Ends the body, and waits for the reply.
    ///
    /// # Errors
    ///
    /// Fails like any request.
    pub async fn finish(mut self) -> Result<C::Reply, PeerError> {
        match self.0.write(None).await {
            Err(error) if error.kind() != ErrorKind::StreamClosed => return Err(error),
            _ => {}
        }
        let conversation @ Conversation { shared, token, .. } = &self.0.conversation;
        let reply = poll_fn(|context| {
            let now = shared.clock.now();
            shared.with(|state| {
                let reply = state.layer.poll_push_result(*token, now);
                state.wait_if_pending(reply, *token, context)
            })
        });
        conversation.decode_reply::<C>(reply.await?)
    }
}

/// The body of a request, in the parts in which it was sent. See [`Responder::body`](super::Responder::body).
/// It is also a [`Stream`] and an [`AsyncRead`].
///
/// A body that is incomplete ends with an error. Dropping it tells the peer to stop, and so does the reply.
#[must_use = "dropping the body tells the peer to stop sending it"]
pub struct Body(PartReader);

impl Body {
    pub(super) fn new(reader: PartReader) -> Self {
        Self(reader)
    }

    /// Waits for the next part. Returns `None` after the last. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<Bytes, PeerError>> {
        self.0.next().await
    }
}

impl Stream for Body {
    type Item = Result<Bytes, PeerError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().0.poll_part(context)
    }
}

/// Implements `Debug`, and `AsyncRead` or `AsyncWrite`, through the reader or writer in the type's first
/// field.
macro_rules! forward {
    (debug $name:ident $(<$codec:ident>)?) => {
        impl$(<$codec: Codec>)? fmt::Debug for $name$(<$codec>)? {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).field("peer", &self.0.conversation.token.peer()).finish_non_exhaustive()
            }
        }
    };
    (read $name:ident $(<$codec:ident>)?) => {
        forward!(debug $name$(<$codec>)?);

        impl$(<$codec: Codec>)? AsyncRead for $name$(<$codec>)? {
            fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
                self.get_mut().0.poll_read(context, buffer)
            }
        }
    };
    (write $name:ident<$codec:ident>) => {
        forward!(debug $name<$codec>);

        impl<$codec: Codec> AsyncWrite for $name<$codec> {
            fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                self.get_mut().0.poll_write(context, bytes)
            }

            /// Does nothing, because the cluster's task sends every part that was accepted.
            fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.get_mut().0.poll_part(context, None)
            }
        }
    };
}

forward!(read ReplyStream<C>);
forward!(read Body);
forward!(write ReplySender<C>);
forward!(write BodySender<C>);
