//! [`Embedder`]: what the threads of a [`PacedPair`](super::pair::PacedPair) need of a server.

use std::time::Duration;

use replink_sim::Handle;
use replink_sim::internals::network::{MILLISECOND, SECOND};
use replink_transport::Event;

use crate::rules::Broken;

/// How each shard of a server is polled. Times are in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pace {
    /// The time from the start of one poll to that of the next. With zero, the server polls whenever the
    /// shard has work.
    pub(crate) tick: u64,
    /// The time that the server spends on each frame as it takes it.
    pub(crate) frame_time: u64,
    /// The further time that it spends on each frame after the poll, as when it stores them in a batch.
    pub(crate) store_time: u64,
    pub(crate) events_per_poll: usize,
    /// The argument of each poll.
    pub(crate) timeout: Option<Duration>,
}

impl Pace {
    pub(crate) const PROMPT: Self = Self {
        tick: 0,
        frame_time: 0,
        store_time: 0,
        events_per_poll: usize::MAX,
        timeout: Some(Duration::ZERO),
    };

    // The limits that the manual states under "Polling".
    pub(crate) const SELDOM: Self = Self { tick: 600 * MILLISECOND, ..Self::PROMPT };
    pub(crate) const SLOW_FRAMES: Self = Self { frame_time: SECOND, ..Self::PROMPT };
    pub(crate) const NO_EVENTS: Self = Self { tick: 100 * MILLISECOND, events_per_poll: 0, ..Self::PROMPT };

    /// Its usual batch of 21 frames takes 273 ms, so one of twice that size still allows a poll in 600 ms.
    pub(crate) const BATCHES: Self =
        Self { frame_time: MILLISECOND, store_time: 12 * MILLISECOND, ..Self::PROMPT };
}

pub(crate) trait Embedder: 'static {
    fn handle(&self) -> &Handle;

    fn pace(&self) -> Pace;

    fn handle_event(&mut self, event: &Event<'_>);

    /// Records that a poll has taken this many nanoseconds.
    fn handle_poll(&mut self, _duration: u64) {}

    /// Returns by how many nanoseconds the next poll is late, after one that has delivered this many frames.
    fn next_delay(&mut self, _frames: u64) -> u64 {
        0
    }

    /// Runs the server's other tasks, after each step of any thread. Returns the first rule that has been
    /// broken since the last call.
    fn run_tasks(&mut self) -> Result<(), Broken>;

    /// Goes on in the successor of a hand-off, whose node has that `handle`.
    fn take_over(&mut self, handle: Handle, has_reported_loss: bool) -> Result<(), Broken>;
}
