//! [`Export`]: prepares the links of one peer for a successor (M-29, M-30).
//!
//! The successor inherits the links, but none of the layer's state. Whatever the pause has not finished must
//! therefore end now, and the peer must learn of each loss from this process.

use std::time::Instant;

use replink_transport::mesh::LinkId;

use crate::ErrorKind;
use crate::internals::base::Loss;
use crate::internals::context::Context;
use crate::internals::lanes::Lane;
use crate::internals::peer::Peer;
use crate::internals::session::Session;

pub(super) struct Export<'a> {
    peer: &'a mut Peer,
    cx: &'a mut Context,
    now: Instant,
}

impl<'a> Export<'a> {
    pub(super) fn new(peer: &'a mut Peer, cx: &'a mut Context, now: Instant) -> Self {
        Self { peer, cx, now }
    }

    /// Returns the links that may go to the successor. The node closes the others.
    ///
    /// Each step flushes what it has queued, because the next step looks at what the links have not taken.
    pub(super) fn prepare(mut self) -> Vec<LinkId> {
        self.peer.flush(self.cx, self.now); // This is the last chance for accepted items.
        self.end_requests();
        self.report_unsent_items();
        self.report_withheld_links();
        self.exportable_links()
    }

    /// Refuses the peer's open requests, and fails this replica's calls.
    fn end_requests(&mut self) {
        let (conversations, lanes) = self.peer.conversations_mut();
        conversations.refuse_all(lanes, self.cx);
        for lane in lanes.indices_where(|lane| lane.session().is_some()) {
            conversations.end_all(lane, ErrorKind::Stopped, lanes, self.cx);
        }
        self.peer.flush(self.cx, self.now);
    }

    /// Restarts each session that still has an item to send, or has received only a part of one.
    fn report_unsent_items(&mut self) {
        for lane in self.peer.lanes().indices_where(Lane::would_lose_in_hand_off) {
            self.peer.restart_session(lane, Loss::HandOff, self.cx, self.now);
        }
        self.peer.flush(self.cx, self.now);
    }

    /// A link that is too congested to take such a report is closed instead. The application at the other end
    /// sees only the main lane, so that lane reports the loss.
    fn report_withheld_links(&mut self) {
        if !self.peer.lanes().all().iter().all(Lane::is_exportable) {
            self.peer.restart_session(self.peer.lanes().main(self.cx), Loss::HandOff, self.cx, self.now);
            self.peer.flush(self.cx, self.now);
        }
    }

    fn exportable_links(&self) -> Vec<LinkId> {
        let lanes =
            self.peer.lanes().all().iter().filter(|lane| lane.session().is_some() && lane.is_exportable());
        // Without the main lane the peer is down for the successor, which therefore could not report a loss.
        let has_main_lane = lanes.clone().any(|lane| lane.index() == self.peer.lanes().main(self.cx));
        if !has_main_lane || !self.peer.is_member() {
            return Vec::new();
        }
        lanes.filter_map(Lane::session).map(Session::link).collect()
    }
}
