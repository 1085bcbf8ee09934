//! [`RunState`]: whether the node runs, shuts down or hands off.

use super::hand_off::HandOff;
use crate::os::driver::Socket;

/// How far the node is on its way to stopping.
///
/// ```text
/// Running --> HandingOff -----------------------> Stopped
///    |            | a shutdown before the export     ^
///    |            v                                  |
///    '------> ShuttingDown --------------------------'
/// ```
pub(super) enum RunState<S> {
    Running,
    HandingOff(HandOff<S>),
    ShuttingDown,
    Stopped,
}

impl<S: Socket> RunState<S> {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running)
    }

    /// Returns whether links can no longer come up. They still can while a hand-off waits for handshakes.
    pub(super) fn is_stopping_or_stopped(&self) -> bool {
        match self {
            Self::Running => false,
            Self::HandingOff(hand_off) => !hand_off.awaits_handshakes(),
            Self::ShuttingDown | Self::Stopped => true,
        }
    }

    pub(super) fn hand_off(&self) -> Option<&HandOff<S>> {
        if let Self::HandingOff(hand_off) = self { Some(hand_off) } else { None }
    }

    pub(super) fn hand_off_mut(&mut self) -> Option<&mut HandOff<S>> {
        if let Self::HandingOff(hand_off) = self { Some(hand_off) } else { None }
    }
}
