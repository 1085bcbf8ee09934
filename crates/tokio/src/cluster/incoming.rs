//! The receiving half of a cluster.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, vec};

use futures_core::Stream;
use replink_transport::frame::ReplicaId;
use tokio::task::coop;

use super::inbox::{Arrival, Delivery};
use super::session::Refusal;
use super::shared::{ShutdownOnDrop, lock};
use super::{Codec, PeerError, Raw, Responder};

/// An item from [`Incoming::recv`].
#[non_exhaustive]
pub enum Received<C: Codec = Raw> {
    /// A one-way message, and the replica that sent it.
    Message(ReplicaId, C::Message),
    /// A request, and the responder with which to answer it. [`Responder::peer`] returns the sender.
    Request(C::Request, Responder<C>),
    /// A link to the peer is up. It may have restarted, or missed messages while it was down.
    PeerUp(ReplicaId),
    /// The link to the peer is down. Messages in either direction may have been lost.
    PeerDown(ReplicaId),
    /// A message or request could not be decoded. The link stays up, and a requester gets an error.
    Undecodable(PeerError),
}

impl<C: Codec<Message: fmt::Debug, Request: fmt::Debug>> fmt::Debug for Received<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Message(peer, message) => f.debug_tuple("Message").field(peer).field(message).finish(),
            Self::Request(request, responder) => {
                f.debug_tuple("Request").field(request).field(responder).finish()
            }
            Self::PeerUp(peer) => f.debug_tuple("PeerUp").field(peer).finish(),
            Self::PeerDown(peer) => f.debug_tuple("PeerDown").field(peer).finish(),
            Self::Undecodable(error) => f.debug_tuple("Undecodable").field(error).finish(),
        }
    }
}

/// The messages, requests and link events that a [`Cluster`](super::Cluster) receives. It is also a [`Stream`].
///
/// Each peer's items arrive between its [`PeerUp`](Received::PeerUp) and [`PeerDown`](Received::PeerDown), in
/// the order in which it sent them. Only bulk transfers and requests for a stream are unordered, and may also arrive outside that span.
///
/// If the application falls behind, the peers' sends wait, but replies and heartbeats still arrive. Do not await a
/// request or a `send` in the task that calls `recv` if the peer does the same, because each would wait for the
/// other. After `Incoming` is dropped, messages are discarded and requests are refused.
pub struct Incoming<C: Codec = Raw> {
    guard: Arc<ShutdownOnDrop>,
    /// The rest of the current batch, and its sender.
    arrivals: vec::IntoIter<Arrival>,
    peer: ReplicaId,
    codec: PhantomData<fn() -> C>,
}

impl<C: Codec> Incoming<C> {
    pub(super) fn new(guard: Arc<ShutdownOnDrop>) -> Self {
        let peer = guard.0.replica;
        Self { guard, arrivals: vec::IntoIter::default(), peer, codec: PhantomData }
    }

    /// Waits for the next item. Returns `None` once the cluster has stopped and all items have been taken.
    ///
    /// This method is cancel-safe.
    pub async fn recv(&mut self) -> Option<Received<C>> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// Polls for the next item. See [`Incoming::recv`].
    #[inline]
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Received<C>>> {
        loop {
            if let Some(arrival) = self.arrivals.next() {
                return Poll::Ready(Some(self.decode(arrival)));
            }
            let budget = ready!(coop::poll_proceed(context));
            let delivery = ready!(lock(&self.guard.0.inbox).poll_pop(context));
            budget.made_progress();
            match delivery {
                Some(Delivery::Batch(batch)) => {
                    self.guard.0.release(&batch);
                    (self.peer, self.arrivals) = (batch.peer, batch.arrivals.into_iter());
                }
                Some(Delivery::Up(peer)) => return Poll::Ready(Some(Received::PeerUp(peer))),
                Some(Delivery::Down(peer)) => return Poll::Ready(Some(Received::PeerDown(peer))),
                None => return Poll::Ready(None),
            }
        }
    }

    #[inline]
    fn decode(&self, Arrival { payload, question }: Arrival) -> Received<C> {
        let decoded = match question {
            None => C::decode_message(payload).map(|message| Received::Message(self.peer, message)),
            Some(question) => {
                // Create the responder first, so that the peer gets an answer even if the codec panics.
                let responder = Responder::new(Arc::clone(&self.guard.0), *question);
                match C::decode_request(payload) {
                    Ok(request) => Ok(Received::Request(request, responder)),
                    Err(error) => {
                        responder.refuse(Refusal::BadRequest);
                        Err(error)
                    }
                }
            }
        };
        decoded.unwrap_or_else(|error| Received::Undecodable(PeerError::decode(self.peer, error)))
    }
}

impl<C: Codec> Stream for Incoming<C> {
    type Item = Received<C>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_recv(context)
    }
}

impl<C: Codec> Drop for Incoming<C> {
    fn drop(&mut self) {
        let shared = &self.guard.0;
        let deliveries = {
            let mut inbox = lock(&shared.inbox);
            inbox.close();
            inbox.take_all()
        };
        let questions = self.arrivals.by_ref().filter_map(|arrival| arrival.question);
        questions.for_each(|question| shared.refuse(*question, Refusal::Unavailable));
        for delivery in deliveries {
            shared.discard(delivery);
        }
    }
}

impl<C: Codec> fmt::Debug for Incoming<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("replica", &self.guard.0.replica).finish_non_exhaustive()
    }
}
