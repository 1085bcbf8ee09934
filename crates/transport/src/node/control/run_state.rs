//! [`RunState`]: the steps of a shutdown or a hand-off.

use std::sync::Arc;
use std::time::Instant;

use crate::node::hand_off::collector::Collector;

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

impl<S> RunState<S> {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running)
    }

    pub(super) fn is_stopping_or_stopped(&self) -> bool {
        matches!(self, Self::Stopping { .. } | Self::Stopped)
    }
}
