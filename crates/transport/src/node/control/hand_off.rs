//! [`HandOff`]: control's part in passing the links to another process.
//!
//! The thread that called `hand_over` waits at a [`Collector`] until every link has been exported, or it runs
//! out of time. Control tells that collector what to wait for, and which lanes lose frames:
//!
//! ```text
//!  new                      begin_export                        handle_leftovers,
//! -----> AwaitingHandshakes ------------> AwaitingLeftovers ----------------------> Exporting
//!                |                                              when none is open
//!                | abandon: a shutdown came first
//!                v
//! ```
//!
//! - In `AwaitingHandshakes`, the mesh runs as usual. The phase ends when no peer may consider a link up
//!   whose handshake is unfinished here, or after a short time. The lanes of those that remain count as lost.
//! - In `AwaitingLeftovers`, the mesh has had its links exported, and closes the *leftovers*, which cannot
//!   move. The phase ends when the last of those has finished or failed.
//! - In `Exporting`, the mesh has no link that matters to the successor. The phase ends when each shard has
//!   given up its links.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::node::hand_off::collector::{Collector, PendingLink};
use crate::node::link::SharedLink;
use crate::os::driver::Socket;
use crate::proto::mesh::{MeshSettings, UnfinishedLanes};
use crate::proto::peer_lane::PeerLane;

/// The longest time that control waits for handshakes that the peer may already consider complete. The caller
/// has waited for those that had got so far before.
const HANDSHAKE_GRACE_MAX: Duration = Duration::from_millis(500);

/// How often control checks whether the leftovers have finished. No report says that a queue has been
/// written.
const LEFTOVER_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct HandOff<S> {
    collector: Arc<Collector<S>>,
    phase: Phase<S>,
    /// The lanes whose handshakes were cancelled although their peers may consider them complete.
    cut_lanes: Vec<PeerLane>,
}

enum Phase<S> {
    /// Cancelling these handshakes would lose the frames that their peers have sent.
    AwaitingHandshakes {
        deadline: Instant,
    },
    AwaitingLeftovers {
        /// Keeps the caller from sending the links, because its result must name the leftovers that fail.
        _pending: PendingLink<S>,
        next_check: Instant,
    },
    Exporting,
}

impl<S: Socket> HandOff<S> {
    pub(super) fn new(collector: Arc<Collector<S>>, settings: &MeshSettings, now: Instant) -> Self {
        let time_left = collector.deadline.map(|deadline| deadline.saturating_duration_since(now));
        let limits = [settings.hand_off_silence(), time_left].into_iter().flatten();
        let grace = limits.map(|limit| limit / 4).fold(HANDSHAKE_GRACE_MAX, Duration::min);
        Self { collector, phase: Phase::AwaitingHandshakes { deadline: now + grace }, cut_lanes: Vec::new() }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::AwaitingHandshakes { deadline } => Some(deadline),
            Phase::AwaitingLeftovers { next_check, .. } => Some(next_check),
            Phase::Exporting => None,
        }
    }

    pub(super) fn awaits_handshakes(&self) -> bool {
        matches!(self.phase, Phase::AwaitingHandshakes { .. })
    }

    pub(super) fn awaits_leftovers(&self) -> bool {
        matches!(self.phase, Phase::AwaitingLeftovers { .. })
    }

    /// Returns whether it is time for [`HandOff::begin_export`], given whether a peer may consider an
    /// unfinished handshake complete.
    pub(super) fn is_export_due(&self, has_handshakes: bool, now: Instant) -> bool {
        matches!(self.phase, Phase::AwaitingHandshakes { deadline } if deadline <= now || !has_handshakes)
    }

    /// Returns whether the caller waits for no more links.
    pub(super) fn is_over(&self) -> bool {
        !self.awaits_handshakes() && self.collector.is_over()
    }

    /// Announces the number of `links` that the shards will export, and the lanes that are `unfinished` so
    /// far. The collector must know both before any shard exports a link. Control has cancelled the
    /// handshakes of `cut_lanes`.
    pub(super) fn begin_export(
        &mut self,
        links: usize,
        unfinished: UnfinishedLanes,
        cut_lanes: Vec<PeerLane>,
        now: Instant,
    ) {
        debug_assert!(self.awaits_handshakes());
        self.collector.set_expected(links + 1); // The leftovers together count as one more.
        self.cut_lanes = cut_lanes;
        self.report_losses(unfinished);
        self.phase =
            Phase::AwaitingLeftovers { _pending: PendingLink::new(&self.collector), next_check: now };
    }

    /// Returns the place in the collector for a link that its shard is asked to export.
    pub(super) fn request(&self, link: &Arc<SharedLink<S>>) -> PendingLink<S> {
        debug_assert!(!self.awaits_handshakes());
        PendingLink::for_link(&self.collector, link)
    }

    /// Records the lanes that would lose frames now, and lets the caller proceed once no leftover `is_open`.
    pub(super) fn handle_leftovers(&mut self, unfinished: UnfinishedLanes, is_open: bool, now: Instant) {
        self.report_losses(unfinished);
        let Phase::AwaitingLeftovers { next_check, .. } = &mut self.phase else { return };
        if is_open {
            *next_check = now + LEFTOVER_CHECK_INTERVAL;
        } else {
            self.phase = Phase::Exporting;
        }
    }

    fn report_losses(&self, mut unfinished: UnfinishedLanes) {
        for &PeerLane { peer, lane } in &self.cut_lanes {
            // The lane's exported link precedes this gap, so the successor may still deliver its frames.
            unfinished.entry((peer, lane)).or_default();
        }
        self.collector.set_unfinished(unfinished);
    }

    /// Tells the caller to expect no link, unless the export has begun.
    pub(super) fn abandon(self) {
        if self.awaits_handshakes() {
            self.collector.set_expected(0);
        }
    }
}
