//! The backlog of answers that wait for capacity on one link.

use std::collections::VecDeque;

use bytes::Bytes;
use replink_frame::{GenericHeader, HEADER_SIZE};
use replink_transport::mesh::LinkId;

use super::AnswerLimits;
use crate::tables::Route;

/// A link has a backlog, possibly empty, exactly while its send queue is known to be full.
#[derive(Default)]
pub(super) struct Backlog {
    frames: VecDeque<(Route, GenericHeader, Bytes)>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    /// Returns whether one more answer is within the limits. An empty backlog accepts an answer of any size.
    pub(super) fn fits(&self, body: &Bytes, limits: &AnswerLimits) -> bool {
        let bytes = self.bytes.saturating_add(size(body));
        self.frames.is_empty() || (self.frames.len() < limits.kept_frames && bytes <= limits.kept_bytes)
    }

    pub(super) fn push(&mut self, route: Route, header: GenericHeader, body: Bytes) {
        self.bytes += size(&body);
        self.frames.push_back((route, header, body));
    }

    pub(super) fn pop(&mut self) -> Option<(Route, GenericHeader, Bytes)> {
        let first = self.frames.pop_front()?;
        self.bytes -= size(&first.2);
        Some(first)
    }

    pub(super) fn push_front(&mut self, route: Route, header: GenericHeader, body: Bytes) {
        self.bytes += size(&body);
        self.frames.push_front((route, header, body));
    }

    /// Prepends the backlog of the link that `by` has replaced, and reroutes those answers to `by`.
    pub(super) fn put_first(&mut self, mut before: Self, by: LinkId) {
        for (route, _, _) in &mut before.frames {
            route.link = by;
        }
        before.frames.append(&mut self.frames);
        before.bytes += self.bytes;
        *self = before;
    }
}

fn size(body: &Bytes) -> usize {
    HEADER_SIZE + body.len()
}
