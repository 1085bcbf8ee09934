//! The table of streams: answers that are sent in parts under flow control.

use std::collections::BTreeMap;

use replink_transport::mesh::LinkId;

use super::{IncomingRequest, StreamId};
use crate::mark::Key;
use crate::tables::Route;

#[derive(Default)]
pub(super) struct Streams {
    last_id: u64,
    active: BTreeMap<StreamId, Stream>,
    by_request: BTreeMap<(LinkId, Key), StreamId>,
}

/// One active stream. The counters `sent` and `consumed` wrap around.
pub(super) struct Stream {
    pub(super) request: IncomingRequest,
    /// The link that currently carries the stream.
    pub(super) link: LinkId,
    pub(super) sent: u32,
    consumed: u32,
}

impl Stream {
    pub(super) fn has_capacity(&self) -> bool {
        self.sent.wrapping_sub(self.consumed) < self.request.window()
    }

    pub(super) fn route(&self) -> Route {
        Route { link: self.link, ..self.request.route() }
    }
}

impl Streams {
    pub(super) fn len(&self) -> usize {
        self.active.len()
    }

    pub(super) fn all(&self) -> Vec<StreamId> {
        self.active.keys().copied().collect()
    }

    pub(super) fn len_on(&self, link: LinkId) -> usize {
        self.on(link).count()
    }

    pub(super) fn begin(&mut self, request: IncomingRequest, link: LinkId) -> StreamId {
        self.last_id += 1;
        let id = StreamId(self.last_id);
        self.by_request.insert((link, request.key()), id);
        self.active.insert(id, Stream { request, link, sent: 0, consumed: 0 });
        id
    }

    pub(super) fn find(&self, link: LinkId, key: Key) -> Option<StreamId> {
        self.by_request.get(&(link, key)).copied()
    }

    pub(super) fn get(&self, id: StreamId) -> Option<&Stream> {
        self.active.get(&id)
    }

    pub(super) fn remove(&mut self, id: StreamId) -> Option<Stream> {
        let stream = self.active.remove(&id)?;
        self.by_request.remove(&(stream.link, stream.request.key()));
        Some(stream)
    }

    pub(super) fn sent(&mut self, id: StreamId) {
        if let Some(stream) = self.active.get_mut(&id) {
            stream.sent = stream.sent.wrapping_add(1);
        }
    }

    /// Records the requester's total of consumed parts. Returns `false`, and changes nothing, if the total
    /// decreases or exceeds the parts sent.
    pub(super) fn consumed(&mut self, id: StreamId, consumed: u32) -> bool {
        let Some(stream) = self.active.get_mut(&id) else { return false };
        let is_valid = consumed.wrapping_sub(stream.consumed) <= stream.sent.wrapping_sub(stream.consumed);
        if is_valid {
            stream.consumed = consumed;
        }
        is_valid
    }

    /// Returns the streams on `link` whose window is open.
    pub(super) fn ready(&self, link: LinkId) -> Vec<StreamId> {
        self.on(link).filter(|id| self.active.get(id).is_some_and(Stream::has_capacity)).collect()
    }

    pub(super) fn link_down(&mut self, link: LinkId) -> Vec<StreamId> {
        let ended: Vec<_> = self.on(link).collect();
        for &id in &ended {
            self.remove(id);
        }
        ended
    }

    pub(super) fn link_renewed(&mut self, link: LinkId, by: LinkId) {
        for id in self.on(link).collect::<Vec<_>>() {
            if let Some(stream) = self.active.get_mut(&id) {
                stream.link = by;
                let key = stream.request.key();
                self.by_request.remove(&(link, key));
                self.by_request.insert((by, key), id);
            }
        }
    }

    fn on(&self, link: LinkId) -> impl Iterator<Item = StreamId> {
        self.by_request.range((link, Key::FIRST)..=(link, Key::LAST)).map(|(_, &id)| id)
    }
}
