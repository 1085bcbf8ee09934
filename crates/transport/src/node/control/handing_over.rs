//! All links go to another process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Control;
use crate::driver::Driver;
use crate::node::collector::{Collector, PendingLink};

/// A link that a peer takes for made has so long to be that, before all links go to another process.
const YIELD_MAX: Duration = Duration::from_millis(500);

impl<D: Driver> Control<D> {
    /// Gives all links to another process, by way of `collector`.
    pub(in crate::node) fn hand_over(&mut self, collector: Arc<Collector<D::Socket>>, driver: &mut D) {
        if self.stopping {
            return collector.expect(0);
        }
        tracing::info!(replica = %self.shared.replica, links = self.mesh.links().count(), "handing over");
        self.bring_in_taken(driver);
        // Whoever connects from here on is the successor's.
        self.close_listener(driver);
        self.handshakes.cancel_incomplete();
        self.publish_pending();
        let now = driver.now();
        let silence = self.mesh.settings().hand_over_silence();
        let left = collector.until.map(|until| until.saturating_duration_since(now));
        let patience =
            [silence, left].into_iter().flatten().map(|time| time / 4).fold(YIELD_MAX, Duration::min);
        self.yielding = Some((collector, now + patience));
        self.yield_links(driver);
    }

    /// Goes on with that, once no peer takes a link for made that is not, or has had its time: what it sent there would be lost.
    pub(super) fn yield_links(&mut self, driver: &mut D) {
        let (handshakes, now) = (&self.handshakes, driver.now());
        let is_due = |until: Instant| until <= now || !handshakes.any_complete_for_peer();
        let Some((collector, _)) = self.yielding.take_if(|(_, until)| is_due(*until)) else { return };
        self.stopping = true;
        self.handshakes.cancel_all();
        self.publish_pending();
        // One more: nobody goes on before the others have said goodbye.
        collector.expect(self.mesh.hand_over(driver.now()) + 1);
        let all_told = PendingLink::to(&collector);
        self.handing_over = Some(collector);
        self.act(driver);
        drop(all_told);
    }

    /// Nobody waits for links any more that are to go to another process.
    pub(in crate::node) fn yield_nothing(&mut self) {
        if let Some((collector, _)) = self.yielding.take() {
            collector.expect(0);
        }
    }
}
