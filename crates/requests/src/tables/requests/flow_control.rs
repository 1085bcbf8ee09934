//! The requester's pending flow-control frames: window updates and stops.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use replink_transport::mesh::LinkId;

use crate::mark::{Key, MORE, STOP};
use crate::tables::Route;

/// The flow-control frames that wait for a flush. There is at most one per request; a newer one replaces an
/// older one.
#[derive(Debug)]
pub(super) struct FlowControlQueue {
    frames: BTreeMap<(LinkId, Key), (Route, FlowControl)>,
    stops: usize,
    stops_max: usize,
    /// The number of `StopLate` frames on each link.
    late: BTreeMap<LinkId, usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FlowControl {
    /// A window update with the total of consumed parts.
    More(u32),
    /// Stops a stream.
    Stop,
    /// Stops the stream of a request that had already ended when a part arrived.
    StopLate,
}

impl FlowControl {
    /// Returns the `kind` and `value` of the frame's mark.
    pub(super) fn kind_and_value(self) -> (u8, u32) {
        match self {
            Self::More(consumed) => (MORE, consumed),
            Self::Stop | Self::StopLate => (STOP, 0),
        }
    }
}

/// The limit of `StopLate` frames per link. The table's capacity is used instead if it is larger, since every
/// request may be cancelled before its first part.
///
/// They do not count toward the table's capacity, so a peer that sends late parts cannot block new requests.
const LATE_MAX: usize = 64;

impl FlowControlQueue {
    pub(super) fn new(stops_max: usize) -> Self {
        Self { frames: BTreeMap::new(), stops: 0, stops_max, late: BTreeMap::new() }
    }

    /// Returns the number of `Stop` frames. Each counts toward the table's capacity.
    pub(super) fn stops(&self) -> usize {
        self.stops
    }

    pub(super) fn more(&mut self, route: Route, request: Key, consumed: u32) {
        self.frames.insert((route.link, request), (route, FlowControl::More(consumed)));
    }

    /// Schedules a stop. At the limit it is skipped, and the stream's next part triggers a late stop.
    pub(super) fn stop(&mut self, route: Route, request: Key) {
        if self.stops < self.stops_max {
            let before = self.frames.insert((route.link, request), (route, FlowControl::Stop));
            self.stops += usize::from(before.is_none_or(|(_, frame)| frame != FlowControl::Stop));
        }
    }

    /// Schedules a stop after a part arrived for an ended request or for the previous process. Either no stop
    /// was sent, because this is the first part, or the part crossed it in flight.
    pub(super) fn stop_late(&mut self, route: Route, request: Key) {
        let late = self.late.entry(route.link).or_default();
        if *late < self.stops_max.max(LATE_MAX)
            && let Entry::Vacant(entry) = self.frames.entry((route.link, request))
        {
            entry.insert((route, FlowControl::StopLate));
            *late += 1;
        }
    }

    pub(super) fn remove(&mut self, route: Route, request: Key) {
        let before = self.frames.remove(&(route.link, request));
        self.stops -= usize::from(before.is_some_and(|(_, frame)| frame == FlowControl::Stop));
    }

    pub(super) fn link_down(&mut self, link: LinkId) {
        self.frames.retain(|&(on, _), _| on != link);
        self.recount();
    }

    pub(super) fn link_renewed(&mut self, link: LinkId, by: LinkId) {
        let on_link = self.frames.range((link, Key::FIRST)..=(link, Key::LAST));
        let on_link: Vec<_> = on_link.map(|(&(_, request), &frame)| (request, frame)).collect();
        for (request, (route, frame)) in on_link {
            self.frames.remove(&(link, request));
            self.frames.insert((by, request), (Route { link: by, ..route }, frame));
        }
        self.recount();
    }

    /// Passes each frame to `send`, which returns whether to remove it. After a refusal, the link's other
    /// frames are skipped and stay pending.
    pub(super) fn flush(&mut self, mut send: impl FnMut(Route, Key, FlowControl) -> bool) {
        if self.frames.is_empty() && self.late.is_empty() {
            return;
        }
        let mut full = None;
        self.frames.retain(|&(link, request), &mut (route, frame)| {
            let kept = full == Some(link) || !send(route, request, frame);
            if kept {
                full = Some(link);
            }
            kept
        });
        self.recount();
    }

    fn recount(&mut self) {
        (self.stops, self.late) = (0, BTreeMap::new());
        for (route, frame) in self.frames.values() {
            match frame {
                FlowControl::More(_) => {}
                FlowControl::Stop => self.stops += 1,
                FlowControl::StopLate => *self.late.entry(route.link).or_default() += 1,
            }
        }
    }
}
