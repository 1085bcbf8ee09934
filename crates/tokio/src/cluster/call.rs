//! Sending a request, and waiting for its reply or its stream of replies.

use std::fmt;
use std::future::{IntoFuture, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_core::future::BoxFuture;
use replink_requests::{RequestId, Route};
use replink_transport::frame::ReplicaId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::outbox::Queue;
use super::peer::Lane;
use super::session::{Session, Waiter};
use super::shared::{Shared, deadline_after};
use super::{Codec, ErrorKind, PeerError, Raw};
use crate::timer::Timer;

/// A request that has not been sent yet. Await it to send it and get the reply.
///
/// Dropping the future cancels the request. The peer may still receive it, but its reply is discarded.
#[must_use = "a request is sent only when it is awaited"]
pub struct Call<C: Codec = Raw> {
    shared: Arc<Shared>,
    peer: ReplicaId,
    payload: Result<Bytes, PeerError>,
    timeout: Duration,
    is_bulk: bool,
    codec: PhantomData<fn() -> C>,
}

impl<C: Codec> Call<C> {
    pub(super) fn new(shared: Arc<Shared>, peer: ReplicaId, payload: Result<Bytes, PeerError>) -> Self {
        let timeout = shared.limits.request_timeout;
        Self { shared, peer, payload, timeout, is_bulk: false, codec: PhantomData }
    }

    /// Sets the time limit, which includes any wait for queue capacity. For a stream it applies to each part.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends the request as a bulk transfer. See [`Cluster::send_bulk`](super::Cluster::send_bulk).
    pub fn bulk(self) -> Self {
        Self { is_bulk: true, ..self }
    }

    /// Sends the request, and lets the peer answer with [a stream of replies](super::Responder::stream).
    ///
    /// Like a bulk transfer, the request uses the second lane if there is one, so it may overtake earlier messages.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be queued within the time limit. Later errors come from the stream.
    pub async fn stream(self) -> Result<ReplyStream<C>, PeerError> {
        let (sender, parts) = mpsc::unbounded_channel();
        let timeout = self.timeout;
        let request = self.start(Lane::Bulk, Waiter::Stream(sender), deadline_after(timeout)).await?;
        Ok(ReplyStream {
            request,
            parts,
            timeout,
            deadline: None,
            timer: Timer::default(),
            codec: PhantomData,
        })
    }

    async fn start(self, lane: Lane, waiter: Waiter, deadline: Instant) -> Result<InFlight, PeerError> {
        let (Self { shared, peer, payload, is_bulk, .. }, mut waiter) = (self, Some(waiter));
        let (payload, queue) = (payload?, if is_bulk { Queue::Bulk } else { Queue::Ordered });
        let queued = shared.enqueue(peer, |peer| {
            let session = peer.session_for(lane)?;
            Ok((session.route(), session.request(queue, &payload, deadline.into_std(), &mut waiter)?))
        });
        match timeout_at(deadline, queued).await.unwrap_or(Err(ErrorKind::Timeout)) {
            Ok((route, id)) => Ok(InFlight { shared, route, id: Some(id) }),
            Err(kind) => Err(PeerError::undelivered(peer, kind)),
        }
    }

    async fn send(self) -> Result<C::Reply, PeerError> {
        let (sender, reply) = oneshot::channel();
        let (deadline, lane) =
            (deadline_after(self.timeout), if self.is_bulk { Lane::Bulk } else { Lane::Main });
        let mut request = self.start(lane, Waiter::Single(sender), deadline).await?;
        let Ok(reply) = timeout_at(deadline, reply).await else {
            return request.decode::<C>(Err(ErrorKind::Timeout));
        };
        request.id = None;
        request.decode::<C>(reply.unwrap_or(Err(ErrorKind::Dropped)))
    }
}

impl<C: Codec> IntoFuture for Call<C> {
    type Output = Result<C::Reply, PeerError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl<C: Codec> fmt::Debug for Call<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("peer", &self.peer)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// A queued request. Dropping it cancels the request.
struct InFlight {
    shared: Arc<Shared>,
    route: Route,
    /// `None` once the request has ended.
    id: Option<RequestId>,
}

impl InFlight {
    /// Calls `change` unless the request or its session has ended.
    fn update(&self, change: impl FnOnce(&mut Session, RequestId)) {
        if let Some(id) = self.id {
            let _ = self.shared.update(self.route.peer, |peer| {
                peer.session_of(self.route).map(|session| change(session, id))
            });
        }
    }

    fn cancel(&mut self) {
        self.update(Session::cancel);
        self.id = None;
    }

    fn decode<C: Codec>(&self, reply: Result<Bytes, ErrorKind>) -> Result<C::Reply, PeerError> {
        let payload = reply.map_err(|kind| PeerError::unanswered(self.route.peer, kind))?;
        C::decode_reply(payload).map_err(|error| PeerError::decode(self.route.peer, error))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// The parts of a streamed reply, in order. See [`Call::stream`]. It is also a [`Stream`].
///
/// A stream that is incomplete ends with an error. A part that cannot be decoded is an error too, but the stream
/// continues. Dropping the stream tells the peer to stop.
#[must_use = "dropping the stream cancels the request"]
pub struct ReplyStream<C: Codec = Raw> {
    request: InFlight,
    parts: mpsc::UnboundedReceiver<Result<Bytes, ErrorKind>>,
    timeout: Duration,
    /// When the wait for the next part ends, if one has begun.
    deadline: Option<Instant>,
    timer: Timer,
    codec: PhantomData<fn() -> C>,
}

impl<C: Codec> ReplyStream<C> {
    /// Waits for the next part. Returns `None` after the last. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<C::Reply, PeerError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl<C: Codec> Stream for ReplyStream<C> {
    type Item = Result<C::Reply, PeerError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.request.id.is_none() {
            return Poll::Ready(None);
        }
        let part = if let Poll::Ready(part) = this.parts.poll_recv(context) {
            part
        } else {
            let deadline = *this.deadline.get_or_insert_with(|| deadline_after(this.timeout));
            ready!(this.timer.poll(deadline, context));
            Some(Err(ErrorKind::Timeout))
        };
        this.deadline = None;
        match part {
            Some(Ok(_)) => this.request.update(Session::consume_part),
            Some(Err(_)) | None => this.request.cancel(),
        }
        Poll::Ready(part.map(|part| this.request.decode::<C>(part)))
    }
}

impl<C: Codec> fmt::Debug for ReplyStream<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyStream").field("peer", &self.request.route.peer).finish_non_exhaustive()
    }
}

/// One result for each peer, in the order of arrival. See [`Cluster::request_all`](super::Cluster::request_all).
/// It is also a [`Stream`].
///
/// The requests are sent when this is first polled. Dropping it cancels those that are left, so stop reading once
/// you have a quorum. The other peers still receive the request, unless their queue had no capacity for it.
#[must_use = "the requests are sent only when this is polled"]
pub struct Replies<C: Codec = Raw> {
    unsent: Vec<Call<C>>,
    in_flight: Vec<(ReplicaId, <Call<C> as IntoFuture>::IntoFuture)>,
    /// Results that are complete but have not been returned, newest first.
    ready: Vec<(ReplicaId, Result<C::Reply, PeerError>)>,
}

impl<C: Codec> Unpin for Replies<C> {}

impl<C: Codec> Replies<C> {
    pub(super) fn new(calls: Vec<Call<C>>) -> Self {
        Self { unsent: calls, in_flight: Vec::new(), ready: Vec::new() }
    }

    /// Sets the time limit of each request. It has no effect once the requests have been sent.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.unsent.iter_mut().for_each(|call| call.timeout = timeout);
        self
    }

    /// Waits for the next peer's reply or error. Returns `None` after the last. This method is cancel-safe.
    pub async fn next(&mut self) -> Option<(ReplicaId, Result<C::Reply, PeerError>)> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl<C: Codec> Stream for Replies<C> {
    type Item = (ReplicaId, Result<C::Reply, PeerError>);

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { unsent, in_flight, ready } = self.get_mut();
        in_flight.extend(unsent.drain(..).map(|call| (call.peer, call.into_future())));
        // Poll all of them, so that one that fails at once does not keep the others from being sent.
        in_flight.retain_mut(|(peer, reply)| {
            let polled = reply.as_mut().poll(context);
            polled.map(|result| ready.insert(0, (*peer, result))).is_pending()
        });
        if ready.is_empty() && !in_flight.is_empty() { Poll::Pending } else { Poll::Ready(ready.pop()) }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.unsent.len() + self.in_flight.len() + self.ready.len();
        (left, Some(left))
    }
}

impl<C: Codec> fmt::Debug for Replies<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replies").field("left", &self.size_hint().0).finish_non_exhaustive()
    }
}
