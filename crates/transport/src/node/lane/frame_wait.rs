//! [`FrameWait`]: for how long the embedder has left a lane's frames alone. It serves the statistics only.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use super::Lane;

/// Measures how long a frame has been ready without the embedder taking any from the lane.
///
/// A renewal can leave two links with a ready frame. Taking one from either starts the time again. Times are
/// nanoseconds since the node's epoch.
#[derive(Default)]
pub(in crate::node) struct FrameWait {
    /// The number of [`ReadyFrame`]s.
    ready: AtomicUsize,
    /// When that number became nonzero, or when a frame was taken since.
    since: AtomicU64,
}

impl FrameWait {
    /// Returns whether a link has a [`ReadyFrame`]. The owning shard asks for every frame that is taken.
    #[inline]
    pub(in crate::node) fn is_running(&self) -> bool {
        self.ready.load(Ordering::Acquire) > 0
    }

    pub(in crate::node) fn restart(&self, now: u64) {
        self.since.store(now, Ordering::Relaxed);
    }

    /// Returns the time so far, or `None` if no frame is known to be ready.
    pub(in crate::node) fn elapsed(&self, now: u64) -> Option<Duration> {
        self.is_running()
            .then(|| Duration::from_nanos(now.saturating_sub(self.since.load(Ordering::Relaxed))))
    }
}

/// Keeps a lane's [`FrameWait`] running. A link has one while it has stopped at a frame for the embedder.
pub(in crate::node) struct ReadyFrame(Arc<Lane>);

impl ReadyFrame {
    pub(in crate::node) fn new(lane: &Arc<Lane>, now: u64) -> Self {
        if !lane.frame_wait.is_running() {
            lane.frame_wait.restart(now);
        }
        lane.frame_wait.ready.fetch_add(1, Ordering::Release);
        Self(Arc::clone(lane))
    }
}

impl Drop for ReadyFrame {
    fn drop(&mut self) {
        self.0.frame_wait.ready.fetch_sub(1, Ordering::Release);
    }
}
