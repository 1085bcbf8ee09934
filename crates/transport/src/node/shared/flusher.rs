//! Requests from a sending thread to the shard that owns a link.

use std::sync::Arc;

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
        if link.room.request_drained() {
            self.pass_on_drained(link);
        }
        if link.owner.force_flush_request() {
            self.send_flush(link);
        }
    }

    /// Makes the replacement of `link` owe the `Drained` that `link` owes. Call it once the embedder has
    /// taken `Renewed`.
    pub(in crate::node) fn handle_renewed(&self, link: &SharedLink<S>) {
        if link.room.handle_renewed() {
            self.pass_on_drained(link);
        }
    }

    #[cold]
    fn pass_on_drained(&self, link: &SharedLink<S>) {
        if let Some(replacement) = link.successor() {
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
        link.room.handle_direct_write(&link.outbound);
        if link.room.owes_drained() && link.owner.request_flush() {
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
