//! [`Mode`]: who is responsible for a link's reads.
//!
//! ```text
//!                          the caller polls
//!   new ──► TaskReads ───────────────────────► CallerReads
//!            │     ▲                             │    ▲
//!            │     └─────────────────────────────┘    │
//!            │ a timer, or input that the caller left │ the caller polls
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
    /// The link's task reads whenever it runs.
    TaskReads,
    /// The caller of `receive` has read last, and may have gone since.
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

    /// Takes the reads back from the caller, if it has them.
    pub(super) fn give_to_task(&mut self) {
        if *self == Self::CallerReads {
            *self = Self::TaskReads;
        }
    }
}
