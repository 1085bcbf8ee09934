//! [`RunState`]: the steps of a shutdown or a hand-off.

use std::sync::Arc;
use std::time::Instant;

use crate::node::hand_off::collector::{Collector, PendingLink};

/// How far the node is on its way to stopping.
///
/// ```text
/// Running --hand-off--> AwaitingHandshakes --> Stopping --> Stopped
///    '---------------shutdown--'------------------^
/// ```
pub(super) enum RunState<S> {
    Running,
    /// A hand-off waits until `deadline` for handshakes that the peer may already consider complete.
    /// Cancelling those would lose the frames that the peer has sent.
    AwaitingHandshakes {
        collector: Arc<Collector<S>>,
        deadline: Instant,
    },
    /// Links are closing, or are being exported to the `hand_off` collector.
    Stopping {
        hand_off: Option<Arc<Collector<S>>>,
    },
    Stopped,
}

/// Keeps a hand-off from sending its links while those that stay behind are still closing, because it must report their losses.
pub(super) struct LeftoverWait<S> {
    pub(super) _pending: PendingLink<S>,
    /// No report says that a queue has been written, so control checks periodically.
    pub(super) next_check: Instant,
}

impl<S> RunState<S> {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running)
    }

    pub(super) fn is_stopping_or_stopped(&self) -> bool {
        matches!(self, Self::Stopping { .. } | Self::Stopped)
    }
}
