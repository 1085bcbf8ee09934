//! [`Mode`]: who is responsible for a link's reads.
//!
//! ```text
//!                          the caller polls
//!   new ──► TaskReads ───────────────────────► CallerReads
//!            │     ▲                             │    ▲
//!            │     └─────────────────────────────┘    │
//!            │                 a tick                 │ the caller polls
//!            │ the task finds a frame                 │
//!            └────────────────────────► FrameWaits ───┘
//!
//!   FrameWaits   ──► TaskReads   the link is aborted
//!   any of these ──► Detaching   `detach` is called
//!   any mode     ──► Abandoned   the `AsyncLink` is dropped
//! ```
//!
//! [`Engine`](super::engine::Engine) explains the *caller*, the *task* and its *ticks*.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The read in flight wakes the link's task.
    TaskReads,
    /// The read in flight wakes the caller of `receive`, who may have gone since.
    CallerReads,
    /// The task has found a frame, and nothing is read until the caller takes it.
    FrameWaits,
    /// The link is about to move, and starts no operation.
    Detaching,
    /// The task reads, and discards the frames, until the link has closed.
    Abandoned,
}

impl Mode {
    pub(super) fn is_read_by_task(self) -> bool {
        matches!(self, Self::TaskReads | Self::Abandoned)
    }

    /// Gives the reads to the caller. Returns whether it did not have them.
    #[inline]
    pub(super) fn give_to_caller(&mut self) -> bool {
        std::mem::replace(self, Self::CallerReads) != Self::CallerReads
    }

    /// Takes the reads back from the caller, if it has them.
    pub(super) fn give_to_task(&mut self) {
        if *self == Self::CallerReads {
            *self = Self::TaskReads;
        }
    }
}
