//! A shard's last look at a link that the mesh has ended while the shard was busy.
//!
//! Such a link has an [open reason](SharedLink::open_reason), which depends on its input (D-14). The shard
//! reads that input before it drops the link or emits its `Down`, whichever comes first. It delivers no frame
//! meanwhile, and never waits.

use super::Shard;
use crate::node::control::report_down;
use crate::node::link::SharedLink;
use crate::node::liveness::CATCH_UP_POLLS;
use crate::os::driver::{Driver, Socket};
use crate::proto::mesh::LastInput;

/// The most polls of the driver for one link. A peer that floods it with pings must not hold up the shard.
const POLLS_MAX: u32 = 64;

impl<D: Driver> Shard<D> {
    /// Drops a link whose connection control has closed.
    pub(super) fn close(&mut self, link: &SharedLink<D::Socket>) {
        if link.open_reason.get().is_some() {
            self.settle_reason(link);
            link.socket().shutdown(); // Control has shut down only the write half.
        }
        drop(self.remove_ended(link.id()));
    }

    /// Settles and reports the reason of `link`, if it is open.
    #[cold]
    pub(super) fn settle_reason(&mut self, link: &SharedLink<D::Socket>) {
        let Some(open) = link.open_reason.get().filter(|_| link.settled_reason.get().is_none()) else {
            return;
        };
        let has_seen_all = self.read_last_input(link);
        let now = self.shared.nanos(self.driver.now());
        let last_frame = link.activity.last_frame(link.received.stats().frames, now);
        let reason = open.settle(&LastInput {
            has_unread_frame: link.activity.has_unread_frame() || !has_seen_all,
            last_frame: last_frame.map(|at| self.shared.instant(at)),
            end: link.activity.end(),
        });
        let _ = link.settled_reason.set(reason);
        report_down(&self.shared.counters, self.shared.replica, link.peer(), link.address, reason);
    }

    /// Decodes a link up to its next frame for the embedder, or to the end of what has arrived. Returns
    /// whether it got that far.
    fn read_last_input(&mut self, link: &SharedLink<D::Socket>) -> bool {
        self.needs_poll = true; // These polls may consume a wake-up, or find work for other links.
        let mut quiet_polls = 0;
        for _ in 0..POLLS_MAX {
            let is_quiet = quiet_polls > CATCH_UP_POLLS && !link.activity.has_undecoded_input();
            if is_quiet || link.activity.end().is_some() {
                return true;
            }
            let bytes_before = link.received.stats().bytes;
            if self.poll_driver().is_err() {
                break;
            }
            self.read_ahead();
            self.clear_spurious_readiness();
            quiet_polls = if link.received.stats().bytes == bytes_before { quiet_polls + 1 } else { 0 };
        }
        false
    }
}
