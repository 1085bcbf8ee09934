//! Requests from a sending thread to the shard that owns a link.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::node::link::SharedLink;
use crate::node::mailbox::Mailboxes;
use crate::os::driver::Socket;
use crate::proto::codec::outbound::FollowUp;

/// Asks the owner of a link to write its send queue. Any thread may use it.
pub(in crate::node) struct Flusher<S> {
    mailboxes: Arc<Mailboxes<S>>,
}

impl<S: Socket> Flusher<S> {
    pub(in crate::node) fn new(mailboxes: Arc<Mailboxes<S>>) -> Self {
        Self { mailboxes }
    }

    /// Asks the owner of `link` to notify senders once its queue is empty, which it may already be.
    pub(in crate::node) fn request_drained(&self, link: &SharedLink<S>) {
        // This races with `handle_renewed`. Each sets its flag and then reads the other's, so at least one sees both.
        link.drain_requested.store(true, Ordering::SeqCst);
        if link.is_renewed.load(Ordering::SeqCst) {
            self.pass_on_drained(link);
        }
        if link.owner.force_flush_request() {
            self.send_flush(link);
        }
    }

    /// Makes the replacement of `link` owe the `Drained` that `link` owes. Call it once the embedder has taken `Renewed`.
    pub(in crate::node) fn handle_renewed(&self, link: &SharedLink<S>) {
        link.is_renewed.store(true, Ordering::SeqCst);
        self.pass_on_drained(link);
    }

    #[cold]
    fn pass_on_drained(&self, link: &SharedLink<S>) {
        if link.drain_requested.swap(false, Ordering::SeqCst)
            && let Some(replacement) = link.successor()
        {
            self.request_drained(&replacement);
        }
    }

    /// Gets a frame written that this thread has appended to the queue of `link`.
    #[inline]
    pub(in crate::node) fn after_append(&self, link: &SharedLink<S>, follow_up: FollowUp) {
        if follow_up == FollowUp::Flush && link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    /// Must be called after this thread may have written on `link`.
    ///
    /// The owner may have tried to flush during that write and found the queue busy, so it must check again.
    pub(in crate::node) fn after_write(&self, link: &SharedLink<S>) {
        // Wake waiters from here, because the owner's embedder may be busy for a long time.
        if link.capacity_waiters.has_waiters() && link.outbound.is_empty() {
            link.capacity_waiters.wake();
        }
        link.offer_room();
        if link.drain_requested.load(Ordering::Acquire) && link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    /// Asks the owner of `link` to write its queue.
    pub(in crate::node) fn request_flush(&self, link: &SharedLink<S>) {
        if link.owner.request_flush() {
            self.send_flush(link);
        }
    }

    fn send_flush(&self, link: &SharedLink<S>) {
        self.mailboxes.send_flush(&link.owner);
    }
}
