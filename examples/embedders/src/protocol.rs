//! The toy protocol of the examples. A Prepare carries an operation, and a `PrepareOk` with the same view
//! answers it. The views count up from 0.

use std::collections::BTreeSet;

use bytes::Bytes;
use replink_transport::frame::{ClusterId, Command, GenericHeader, ReplicaId};

/// The most Prepares that a [`Window`] lets wait for their answers. Without a limit, both ends of a link
/// could wait for space in their send queues, and neither would read.
const IN_FLIGHT_MAX: u32 = 100;

/// A frame that has not been queued yet.
#[derive(Debug)]
pub struct OutgoingFrame {
    /// The frame's header.
    pub header: GenericHeader,
    /// The frame's body.
    pub body: Bytes,
}

/// Builds the Prepare for `view`.
pub fn prepare(cluster: ClusterId, view: u32) -> OutgoingFrame {
    let body = body_of(view);
    let mut header = GenericHeader::new(cluster, Command::PREPARE, body.len());
    header.view = view.into();
    OutgoingFrame { header, body }
}

/// Returns the `PrepareOk` for a frame if it is a Prepare with the expected body.
pub fn answer_to(header: &GenericHeader, body: &[u8]) -> Option<OutgoingFrame> {
    if header.command != Command::PREPARE || body != body_of(header.view.get()) {
        return None;
    }
    let mut answer = GenericHeader::new(header.cluster, Command::PREPARE_OK, 0);
    answer.view = header.view;
    Some(OutgoingFrame { header: answer, body: Bytes::new() })
}

/// Most bodies are small, but one in a hundred is larger than a single read.
fn body_of(view: u32) -> Bytes {
    let text = format!("operation {view}; ");
    let times = if view % 100 == 99 { 10_000 } else { 1 };
    Bytes::from(text.repeat(times))
}

/// The Prepares that the peers have not answered yet, for a replica that has one event loop for many links.
#[derive(Debug)]
pub struct Unanswered {
    /// The peer and the view of each.
    prepares: BTreeSet<(ReplicaId, u32)>,
}

impl Unanswered {
    /// Starts with `prepares` Prepares for each of `peers`.
    pub fn new(peers: &[ReplicaId], prepares: u32) -> Self {
        let mut all = BTreeSet::new();
        for &peer in peers {
            all.extend((0..prepares).map(|view| (peer, view)));
        }
        Self { prepares: all }
    }

    /// Returns the views that `peer` has not answered, in order.
    pub fn views_of(&self, peer: ReplicaId) -> Vec<u32> {
        let of_peer = self.prepares.range((peer, 0)..=(peer, u32::MAX));
        of_peer.map(|&(_peer, view)| view).collect()
    }

    /// Records an answer. Returns `false` for a duplicate, which a resent Prepare can cause.
    pub fn remove(&mut self, peer: ReplicaId, view: u32) -> bool {
        self.prepares.remove(&(peer, view))
    }

    /// Returns the number of missing answers, from all peers together.
    pub fn len(&self) -> usize {
        self.prepares.len()
    }

    /// Returns whether every peer has answered every Prepare.
    pub fn is_empty(&self) -> bool {
        self.prepares.is_empty()
    }
}

/// A sliding window over the Prepares of one link, for a replica that has a task for each link.
#[derive(Debug)]
pub struct Window {
    /// How many Prepares to send, or `None` to only answer.
    prepares: Option<u32>,
    sent: u32,
    answered: u32,
}

impl Window {
    /// Starts after the first `answered` Prepares, which the peer has answered on an earlier link.
    pub fn new(prepares: Option<u32>, answered: u32) -> Self {
        Self { prepares, sent: answered, answered }
    }

    /// Returns the view of the next Prepare, unless all have been sent or too many are in flight.
    pub fn next_to_send(&self) -> Option<u32> {
        let has_more = self.sent < self.prepares?;
        let has_room = self.sent < self.answered.saturating_add(IN_FLIGHT_MAX);
        (has_more && has_room).then_some(self.sent)
    }

    /// Records that the Prepare of [`Self::next_to_send`] is queued.
    pub fn mark_sent(&mut self) {
        self.sent += 1;
    }

    /// Returns whether a frame answers the oldest Prepare in flight.
    pub fn is_next_answer(&self, header: &GenericHeader) -> bool {
        header.command == Command::PREPARE_OK && header.view.get() == self.answered
    }

    /// Records that the peer has answered the oldest Prepare in flight.
    pub fn mark_answered(&mut self) {
        self.answered += 1;
    }

    /// Returns how many Prepares the peer has answered.
    pub fn answered(&self) -> u32 {
        self.answered
    }

    /// Returns whether the peer has answered every Prepare. A replica that only answers is never finished.
    pub fn is_finished(&self) -> bool {
        self.prepares.is_some_and(|prepares| self.answered >= prepares)
    }
}
