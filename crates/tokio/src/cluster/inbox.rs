//! The queue between the cluster's task and the application.
//!
//! The queue has no limit of its own. Each peer's credit bounds its messages and requests, and link events that
//! cancel each other out are removed.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use replink_requests::Question;
use replink_transport::frame::ReplicaId;

use super::credit::Window;
use super::peer::Lane;

/// One entry of the [`Inbox`].
#[derive(Debug)]
pub(super) enum Delivery {
    Batch(Batch),
    Up(ReplicaId),
    Down(ReplicaId),
}

impl Delivery {
    fn peer(&self) -> ReplicaId {
        match self {
            Self::Batch(Batch { peer, .. }) | Self::Up(peer) | Self::Down(peer) => *peer,
        }
    }
}

/// The messages and requests of one frame.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) peer: ReplicaId,
    pub(super) lane: Lane,
    pub(super) window: Window,
    /// The credit to return to the peer when the application takes the batch.
    pub(super) cost: u64,
    pub(super) arrivals: Vec<Arrival>,
}

/// A message or request that has not been decoded yet.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) payload: Bytes,
    /// `None` for a message.
    pub(super) question: Option<Box<Question>>,
}

#[derive(Debug, Default)]
pub(super) struct Inbox {
    deliveries: VecDeque<Delivery>,
    receiver: Option<Waker>,
    /// Whether the cluster has stopped or the application has dropped its `Incoming`.
    is_closed: bool,
}

impl Inbox {
    /// Adds a delivery, and returns the receiver's waker if it is waiting. A closed inbox returns the delivery.
    pub(super) fn push(&mut self, delivery: Delivery) -> Result<Option<Waker>, Delivery> {
        if self.is_closed {
            return Err(delivery);
        }
        if let Delivery::Down(peer) = delivery {
            let mut newest =
                self.deliveries.iter().enumerate().rev().filter(|(_, queued)| queued.peer() == peer);
            if let (Some((up, Delivery::Up(_))), Some((_, Delivery::Down(_)))) =
                (newest.next(), newest.next())
            {
                // Nothing arrived on this link, and the earlier `Down` already reports the loss.
                self.deliveries.remove(up);
                return Ok(None);
            }
        }
        self.deliveries.push_back(delivery);
        Ok(self.receiver.take())
    }

    /// Takes the oldest delivery. Returns `None` once the inbox is closed and empty.
    pub(super) fn poll_pop(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let delivery = self.deliveries.pop_front();
        if delivery.is_none() && !self.is_closed {
            self.receiver = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(delivery)
    }

    /// Refuses further deliveries, and returns the receiver's waker if it is waiting.
    pub(super) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.receiver.take()
    }

    pub(super) fn take_all(&mut self) -> VecDeque<Delivery> {
        std::mem::take(&mut self.deliveries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_link_does_not_grow_the_queue() {
        let mut inbox = Inbox::default();
        for _ in 0..100 {
            for delivery in [Delivery::Up, Delivery::Down] {
                inbox.push(delivery(ReplicaId(1))).unwrap();
                inbox.push(delivery(ReplicaId(2))).unwrap();
            }
        }
        let left = inbox.take_all();
        assert_eq!(left.len(), 4);
        assert!(matches!((&left[0], &left[2]), (Delivery::Up(ReplicaId(1)), Delivery::Down(ReplicaId(1)))));
    }
}
