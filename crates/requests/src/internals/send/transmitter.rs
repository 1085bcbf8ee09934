//! [`Transmitter`]: passes a session's frames to its current link.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use replink_frame::{GenericHeader, HEADER_SIZE};
use replink_transport::internals::{BufferPool, LinkQueue, Waiting};
use replink_transport::mesh::LinkId;

use crate::internals::base::Loss;
use crate::internals::context::Context;
use crate::internals::wire::Outgoing;

/// The bytes in the link's send queue above which ordinary frames stay in the outbox, where urgent ones can
/// pass.
const BACKLOG_MAX: u64 = 256 * 1024;

pub(crate) struct Transmitter {
    link: LinkId,
    /// `None` if the link had already ended or been replaced when its `Up` event was handled.
    queue: Option<Arc<dyn LinkQueue>>,
    payload_max: usize,
    pool: BufferPool,
    /// A frame that the link has refused. Nothing may pass it.
    unsent: Option<Outgoing>,
    /// An upper bound of the bytes in the link's send queue.
    backlog: u64,
    /// The bytes of all frames that the link has taken.
    appended: u64,
    /// The value of `appended` when a write was last requested.
    requested: u64,
    published: Waiting,
}

impl Transmitter {
    pub(crate) fn new(link: LinkId, cx: &Context) -> Self {
        let queue = cx.host().link(link);
        // A link that has moved here still shows the outbox of its previous shard.
        if let Some(queue) = &queue {
            queue.set_waiting(Waiting::default());
        }
        let payload_max = queue.as_ref().map_or(cx.settings().payload_max, |queue| queue.payload_max());
        Self {
            link,
            pool: queue.as_ref().map_or_default(|queue| queue.pool()),
            queue,
            payload_max,
            unsent: None,
            backlog: 0,
            appended: 0,
            requested: 0,
            published: Waiting::default(),
        }
    }

    pub(crate) fn link(&self) -> LinkId {
        self.link
    }

    #[inline]
    pub(crate) fn payload_max(&self) -> usize {
        self.payload_max
    }

    #[inline]
    pub(crate) fn pool(&self) -> &BufferPool {
        &self.pool
    }

    /// See [`LinkQueue::partial_frame_offset`].
    pub(crate) fn partial_frame_offset(&self) -> u64 {
        self.queue.as_ref().map_or(0, |queue| queue.partial_frame_offset())
    }

    /// Returns the bytes of all frames so far on the current link, including one that it has refused.
    pub(crate) fn position(&self) -> u64 {
        self.appended + self.unsent.as_ref().map_or(0, Outgoing::size)
    }

    /// Returns about how many bytes before an earlier [`Transmitter::position`] the peer's host has not
    /// acknowledged.
    ///
    /// The result is too high by what the link has added since, such as heartbeats and the tags of records.
    pub(crate) fn unacknowledged_before(&self, position: u64) -> u64 {
        let unacknowledged = self.queue.as_ref().map_or(0, |queue| queue.unacknowledged_bytes());
        (position + unacknowledged).saturating_sub(self.appended)
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.queue.as_ref()?.round_trip()
    }

    /// Continues on the link that has replaced the current one.
    pub(crate) fn renew(&mut self, next: Self, cx: &mut Context) {
        let unsent = self.unsent.take();
        std::mem::replace(self, Self { unsent, ..next }).close(cx);
    }

    /// Gives up the link, and the frame that it has refused.
    pub(crate) fn close(self, cx: &mut Context) {
        if let Some(queue) = self.queue {
            cx.discard_link(queue);
        }
        if let Some(frame) = self.unsent {
            cx.discard(frame.body);
        }
    }

    /// Returns whether the link has accepted every frame so far, and so may accept another.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some() && self.unsent.is_none()
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.unsent.is_some()
    }

    /// Returns whether ordinary frames should wait. If so, a `Drained` event follows.
    #[inline]
    pub(crate) fn is_congested(&mut self) -> bool {
        self.backlog >= BACKLOG_MAX && self.measure_backlog() >= BACKLOG_MAX
    }

    /// Returns whether every frame has been written to the socket. If not, an event of the link follows.
    pub(crate) fn is_written(&mut self) -> bool {
        self.is_open() && self.measure_backlog() == 0
    }

    /// Offers the link the frame that it refused last time, if there is one.
    #[inline]
    pub(crate) fn retry(&mut self, cx: &mut Context) -> Result<(), Loss> {
        if self.unsent.is_none() {
            return Ok(()); // `take` would copy a whole header.
        }
        self.unsent.take().map_or(Ok(()), |frame| self.send(frame, cx).map(drop))
    }

    /// Passes a frame to the link, or keeps it until the link has drained or been renewed. Returns its size.
    #[expect(clippy::inline_always, reason = "otherwise every header is copied through the stack")]
    #[inline(always)]
    pub(crate) fn send(&mut self, mut frame: Outgoing, cx: &mut Context) -> Result<u64, Loss> {
        let size = frame.size();
        let Some(queue) = &self.queue else {
            self.unsent = Some(frame);
            return Ok(size);
        };
        match queue.append(&frame.header, &mut frame.body) {
            Ok(()) => {
                self.backlog += size;
                self.appended += size;
                if frame.has_user_body {
                    cx.discard(frame.body); // The link leaves a body that it has copied.
                }
            }
            Err(cause) if cause.is_misuse() => {
                cx.discard(frame.body);
                return Err(Loss::Refused(cause));
            }
            Err(_) => self.unsent = Some(frame),
        }
        Ok(size)
    }

    /// Passes a frame to the link, which copies `body`. Returns `false` if the link refuses it.
    #[inline]
    pub(crate) fn try_send_copy(&mut self, header: &GenericHeader, body: &[u8]) -> bool {
        let is_appended = self.queue.as_ref().is_some_and(|queue| queue.append_copy(header, body).is_ok());
        if is_appended {
            let size = (HEADER_SIZE + body.len()) as u64;
            self.backlog += size;
            self.appended += size;
        }
        is_appended
    }

    /// Asks the layer's caller to write the new frames, and publishes the size of the outbox.
    #[inline]
    pub(crate) fn finish(&mut self, waiting: Waiting, cx: &mut Context) {
        let Some(queue) = &self.queue else { return };
        if std::mem::replace(&mut self.requested, self.appended) != self.appended {
            cx.request_write(Arc::clone(queue));
        }
        if std::mem::replace(&mut self.published, waiting) != waiting {
            queue.set_waiting(waiting);
        }
    }

    fn measure_backlog(&mut self) -> u64 {
        self.backlog = self.queue.as_ref().map_or(0, |queue| queue.backlog());
        self.backlog
    }
}

impl fmt::Debug for Transmitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transmitter")
            .field("link", &self.link)
            .field("is_open", &self.is_open())
            .finish_non_exhaustive()
    }
}
