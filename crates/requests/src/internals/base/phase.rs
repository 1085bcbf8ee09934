//! [`Phase`]: the lifecycle of a message layer.
//!
//! ```text
//!            pause            drained, or            begin_hand_off            a successor
//!   Running ───────► Pausing ─────────────► Paused ────────────────► HandingOff ──────────► Exporting
//!    │ ▲ ▲              │      out of time    │                          │                      │
//!    │ │ └───resume─────┴─────────────────────┘                          │             no link  │
//!    │ └───────────────────────────end_hand_off──────────────────────────┘             is left  │
//!    │ shutdown, also from Pausing and Paused                                                   │
//!    ▼   earlier work done           drained                   the node has stopped             │
//!   Draining ────────► Confirming ────────────► Closing ───────────────────────► Stopped        │
//!      └──────────────────out of time─────────────▲ ▲───────────────────────────────────────────┘
//! ```
//!
//! | Phase | Accepts | Renewal or lost link | Reload | Shutdown |
//! |---|---|---|---|---|
//! | `Running` | everything | handled | applies | drains |
//! | `Pausing` | everything, but less in its last [`Stage`]s | handled; the pause waits for a renewal | applies | drains |
//! | `Paused` | everything | waits; a lost link shows after the pause | the roster applies, the rest waits | drains |
//! | `HandingOff` | replies | the same | the same | is remembered, and starts if the hand-off fails |
//! | `Exporting` | nothing | the lane is closed, so both ends report it | refused | has no effect |
//! | `Draining` | everything, but refuses the peers' requests | handled | applies | may shorten the deadline |
//! | `Confirming` | nothing | handled | applies | may shorten the deadline |
//! | `Closing` | nothing | handled | refused | has no effect |

use std::time::Instant;

use super::Stage;

/// The part of its life that a message layer is in. Each `Instant` is the end of the grace period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The normal state.
    Running,
    /// The layer finishes the work in flight, and prepares its peers for a hand-off.
    Pausing(Stage),
    /// The caller reads nothing, so incoming frames stay in the sockets for the successor. It keeps writing.
    Paused,
    /// The node waits for its successor.
    HandingOff {
        /// The deadline of a shutdown that was requested meanwhile.
        shutdown: Option<Instant>,
    },
    /// The caller polls the shard so that it can export its links, but takes no event.
    Exporting,
    /// A shutdown finishes the work that began before it.
    Draining(Instant),
    /// A shutdown finishes the remaining work, and waits for the peers to confirm that they have received
    /// everything.
    Confirming(Instant),
    /// The node is closing its links.
    Closing,
    /// The node has stopped.
    Stopped,
}

impl Phase {
    /// Returns whether the caller must leave the shard's input alone, and only write.
    pub fn is_paused(self) -> bool {
        matches!(self, Self::Pausing(Stage::Answer) | Self::Paused | Self::HandingOff { .. })
    }

    /// Returns whether a shutdown has been requested and still has a deadline.
    pub fn is_shutting_down(self) -> bool {
        matches!(self, Self::Draining(_) | Self::Confirming(_) | Self::HandingOff { shutdown: Some(_) })
    }

    /// Returns whether the application may start a message or a request.
    #[inline]
    pub(crate) fn accepts_items(self) -> bool {
        matches!(self, Self::Running | Self::Pausing(_) | Self::Paused | Self::Draining(_))
    }

    /// Returns whether the application may continue a request, with a reply or a part.
    #[inline]
    pub(crate) fn accepts_replies(self) -> bool {
        self.accepts_items() || matches!(self, Self::HandingOff { .. })
    }

    /// Returns whether new requests from peers are refused.
    pub(crate) fn refuses_requests(self) -> bool {
        matches!(self, Self::Draining(_) | Self::Confirming(_) | Self::Closing)
    }

    /// Returns whether statuses have the flag *pausing* (M-57).
    #[inline]
    pub(crate) fn asks_peers_to_hold(self) -> bool {
        matches!(self, Self::Pausing(Stage::Quiet | Stage::Announce))
    }

    /// Returns whether statuses have the flag *handing off* (M-8).
    pub(crate) fn is_handing_off(self) -> bool {
        matches!(
            self,
            Self::Pausing(Stage::Announce | Stage::Answer)
                | Self::Paused
                | Self::HandingOff { .. }
                | Self::Exporting
        )
    }

    /// Returns whether `Drained` events reach the layer, and will continue to. Otherwise it passes all that
    /// it can to the links.
    pub(crate) fn keeps_link_queues_short(self) -> bool {
        matches!(
            self,
            Self::Running
                | Self::Pausing(Stage::Backlog | Stage::Quiet | Stage::Announce)
                | Self::Draining(_)
                | Self::Confirming(_)
        )
    }

    /// Returns the phase after a request to shut down by `deadline`.
    pub(crate) fn after_shutdown(self, deadline: Instant) -> Self {
        match self {
            Self::Running | Self::Pausing(_) | Self::Paused => Self::Draining(deadline),
            Self::HandingOff { shutdown } => Self::HandingOff {
                shutdown: Some(shutdown.map_or(deadline, |earlier| earlier.min(deadline))),
            },
            Self::Draining(earlier) => Self::Draining(earlier.min(deadline)),
            Self::Confirming(earlier) => Self::Confirming(earlier.min(deadline)),
            Self::Exporting | Self::Closing | Self::Stopped => self,
        }
    }
}
