//! Answering a request, with one reply or a stream of them.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use replink_requests::{Question, Route, StreamId};
use replink_transport::frame::ReplicaId;

use super::session::Refusal;
use super::shared::Shared;
use super::wire::Kind;
use super::{Codec, PeerError, Raw};

/// The right to answer one request. It can be moved to another task.
///
/// If it is dropped without a reply, the requester gets [`ErrorKind::Dropped`](super::ErrorKind::Dropped).
#[must_use = "the requester is waiting for a reply"]
pub struct Responder<C: Codec = Raw> {
    shared: Arc<Shared>,
    route: Route,
    /// `None` once the request has been answered.
    question: Option<Question>,
    codec: PhantomData<fn() -> C>,
}

impl<C: Codec> Responder<C> {
    pub(super) fn new(shared: Arc<Shared>, question: Question) -> Self {
        Self { shared, route: question.route(), question: Some(question), codec: PhantomData }
    }

    /// Returns the replica that sent the request.
    pub fn peer(&self) -> ReplicaId {
        self.route.peer
    }

    /// Returns whether the requester used [`Call::stream`](super::Call::stream).
    pub fn accepts_stream(&self) -> bool {
        self.question.as_ref().is_some_and(|question| question.window() > 0)
    }

    /// Sends the reply. A reply above 64 KiB is sent as a bulk transfer.
    ///
    /// This waits only while the link is congested, and never for the peer's application. If the future is dropped
    /// before it completes, so is the request.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down since the request arrived, or if the reply cannot be sent at all.
    pub fn reply(mut self, reply: &C::Reply) -> impl Future<Output = Result<(), PeerError>> + Send + use<C> {
        let payload = self.shared.prepare(self.peer(), Kind::Reply, C::encode_reply(reply));
        async move {
            let (payload, Self { shared, route, question, .. }) = (payload?, &mut self);
            let replied =
                shared.enqueue(route.peer, |peer| peer.session_of(*route)?.reply(question, &payload));
            replied.await.map_err(|kind| PeerError::undelivered(route.peer, kind))
        }
    }

    /// Starts a reply in several parts, such as the chunks of a snapshot. The parts are sent as bulk transfers.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down, if the requester does not [accept a stream](Self::accepts_stream), or if
    /// it already has 64 streams open on this link. The request is then dropped.
    pub fn stream(mut self) -> Result<ReplySender<C>, PeerError> {
        let Self { shared, route, question, .. } = &mut self;
        let started = shared.update(route.peer, |peer| peer.session_of(*route)?.start_stream(question));
        let (route, stream) = (*route, started.map_err(|kind| PeerError::undelivered(route.peer, kind))?);
        Ok(ReplySender { shared: Arc::clone(&self.shared), route, stream, codec: PhantomData })
    }

    pub(super) fn refuse(mut self, reason: Refusal) {
        if let Some(question) = self.question.take() {
            self.shared.refuse(question, reason);
        }
    }
}

impl<C: Codec> Drop for Responder<C> {
    fn drop(&mut self) {
        if let Some(question) = self.question.take() {
            self.shared.refuse(question, Refusal::Dropped);
        }
    }
}

impl<C: Codec> fmt::Debug for Responder<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").field("peer", &self.peer()).finish_non_exhaustive()
    }
}

/// The sending end of a streamed reply. See [`Responder::stream`].
///
/// If it is dropped before [`finish`](Self::finish), the requester's stream ends with
/// [`ErrorKind::Dropped`](super::ErrorKind::Dropped).
#[must_use = "the requester is waiting for the rest of the reply"]
pub struct ReplySender<C: Codec = Raw> {
    shared: Arc<Shared>,
    route: Route,
    stream: StreamId,
    codec: PhantomData<fn() -> C>,
}

impl<C: Codec> ReplySender<C> {
    /// Sends the next part. This waits while the requester has 8 parts that it has not read.
    ///
    /// This method is cancel-safe: the part is sent only if the future completes.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down, if the requester has dropped its stream, or if the part cannot be sent at
    /// all.
    pub fn send(
        &mut self,
        part: &C::Reply,
    ) -> impl Future<Output = Result<(), PeerError>> + Send + use<'_, C> {
        let payload = self.shared.prepare(self.route.peer, Kind::Reply, C::encode_reply(part));
        async move { self.send_part(Some(&payload?)).await }
    }

    /// Ends the reply.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down or the requester has dropped its stream.
    pub async fn finish(self) -> Result<(), PeerError> {
        self.send_part(None).await
    }

    async fn send_part(&self, payload: Option<&Bytes>) -> Result<(), PeerError> {
        let Self { shared, route, stream, .. } = self;
        let sent = shared.enqueue(route.peer, |peer| peer.session_of(*route)?.send_part(*stream, payload));
        sent.await.map_err(|kind| PeerError::undelivered(route.peer, kind))
    }
}

impl<C: Codec> Drop for ReplySender<C> {
    fn drop(&mut self) {
        // This does nothing if the stream or its session has ended.
        let Self { shared, route, stream, .. } = self;
        let _ = shared
            .update(route.peer, |peer| peer.session_of(*route).map(|session| session.abort_stream(*stream)));
    }
}

impl<C: Codec> fmt::Debug for ReplySender<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplySender").field("peer", &self.route.peer).finish_non_exhaustive()
    }
}
