//! [`Inbox`]: passes received frames to another task of the same thread.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::iter;
use std::task::{Poll, Waker};

use replink_transport::frame::ReplicaId;

use super::Frame;

/// Holds frames with their senders. The leader's limit on unacknowledged entries bounds them.
#[derive(Default)]
pub(super) struct Inbox {
    frames: RefCell<VecDeque<(ReplicaId, Frame)>>,
    taker: Cell<Option<Waker>>,
}

impl Inbox {
    #[inline]
    pub(super) fn push(&self, peer: ReplicaId, frame: Frame) {
        self.frames.borrow_mut().push_back((peer, frame));
        if let Some(taker) = self.taker.take() {
            taker.wake();
        }
    }

    /// Waits for a frame, and then yields frames until none is left.
    pub(super) async fn take(&self) -> impl Iterator<Item = (ReplicaId, Frame)> {
        poll_fn(|context| {
            if self.frames.borrow().is_empty() {
                self.taker.set(Some(context.waker().clone()));
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
        iter::from_fn(|| self.frames.borrow_mut().pop_front())
    }
}
