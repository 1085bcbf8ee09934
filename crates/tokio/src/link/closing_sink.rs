//! [`ClosingSink`]: what a link has read while its sink waits for the link's end.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use replink_transport::OwnedFrame;
use replink_transport::codec::{Admitted, Inbound};
use replink_transport::internals::lend;
use replink_transport::live::LinkEnd;
use tokio::time::Instant;

use super::wakers::TaskWakers;

/// The state of a link after its sink has begun to close.
///
/// The peer's goodbye follows its last frames, and the caller may receive those only after the close, or
/// never. So the sink reads too, and holds what it has read for the receiver. Either of them may read next.
#[derive(Default)]
pub(super) struct ClosingSink {
    /// The receiver and the sink.
    tasks: Arc<TaskWakers>,
    /// The frames, and then the end, that the receiver has yet to get.
    held: VecDeque<Result<OwnedFrame, LinkEnd>>,
    held_bytes: u64,
    /// When the last frame has arrived.
    frame_at: Option<Instant>,
    /// The frame that the receiver has borrowed last.
    lent: Option<OwnedFrame>,
    /// The result of the close, once the link has ended.
    result: Option<Result<(), io::ErrorKind>>,
}

impl ClosingSink {
    /// Returns the waker for a read. It wakes both tasks, because the one that has begun the read may be
    /// cancelled.
    pub(super) fn read_waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.tasks))
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn has_been_quiet_for(&self, time: Duration) -> bool {
        self.frame_at.is_none_or(|at| at.elapsed() >= time)
    }

    pub(super) fn hold(&mut self, frame: OwnedFrame) {
        self.frame_at = Some(Instant::now());
        self.held_bytes += size_of_frame(&frame);
        self.held.push_back(Ok(frame));
        self.tasks.wake_by_ref();
    }

    /// Keeps `end` for the receiver, and `result` for the sink. Only the first result counts, because a link
    /// tells how it has ended only once.
    pub(super) fn handle_end(&mut self, end: LinkEnd, result: Result<(), io::ErrorKind>) {
        self.result.get_or_insert(result);
        self.held.push_back(Err(end));
        self.tasks.wake_by_ref();
    }

    /// Returns the receiver's next frame, or the end. Pending means that the link must read.
    pub(super) fn poll_next(&mut self, context: &Context<'_>) -> Poll<Result<OwnedFrame, LinkEnd>> {
        let Some(next) = self.held.pop_front() else {
            self.tasks.set_receiver(context.waker());
            return Poll::Pending;
        };
        self.held_bytes -= next.as_ref().map_or(0, size_of_frame);
        self.tasks.wake_sender(); // The sink may have stopped reading at its limit.
        Poll::Ready(next)
    }

    /// Returns the result of the close. Pending means that the link must read.
    pub(super) fn poll_result(&self, context: &Context<'_>) -> Poll<Result<(), io::ErrorKind>> {
        let Some(result) = self.result else {
            self.tasks.set_sender(context.waker());
            return Poll::Pending;
        };
        Poll::Ready(result)
    }

    /// Lends out a `frame` of `inbound` that was held.
    pub(super) fn lend<'a>(&'a mut self, inbound: &'a Inbound, frame: OwnedFrame) -> Admitted<'a> {
        lend(inbound, self.lent.insert(frame))
    }
}

/// Returns the error that a sink reports for a close that has failed with `end`.
pub(super) fn error_kind(end: &LinkEnd) -> io::ErrorKind {
    match end {
        LinkEnd::Unanswered(_) => io::ErrorKind::TimedOut,
        LinkEnd::Io(error) => error.kind(),
        _ => io::ErrorKind::BrokenPipe,
    }
}

fn size_of_frame(frame: &OwnedFrame) -> u64 {
    frame.header.size.get().into()
}
