//! A node and its links in memory, with a virtual clock.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{ClusterId, Command, FrameError, GenericHeader, HEADER_SIZE, ReplicaId};
use replink_transport::SendCause;
use replink_transport::internals::{Host, HostSettings, LinkQueue, Waiting};
use replink_transport::mesh::{LinkId, Role};

use super::frames::{CLUSTER, LAYER, Traffic};
use super::{PAYLOAD_MAX, PEERS, Reached};

const LOCAL: ReplicaId = ReplicaId(0);

#[derive(Clone)]
pub(super) struct Node(Arc<Mutex<NodeState>>);

pub(super) struct NodeState {
    pub(super) now: Instant,
    pub(super) is_stopping: bool,
    /// Every link so far, indexed by its ID.
    links: Vec<Arc<Link>>,
    settings: HostSettings,
    settings_version: u64,
    /// One bit for each of the layer's three commands, first for this replica and then for its peers.
    denied: u8,
    bulk_reserved_until: Instant,
    released: usize,
    exported: usize,
    shutdowns: usize,
}

impl Node {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self(Arc::new(Mutex::new(NodeState {
            now,
            is_stopping: false,
            links: Vec::new(),
            settings: settings(0),
            settings_version: 0,
            denied: 0,
            bulk_reserved_until: now,
            released: 0,
            exported: 0,
            shutdowns: 0,
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, NodeState> {
        self.0.lock().expect("no panic")
    }

    pub(super) fn time(&self) -> Instant {
        self.state().now
    }

    pub(super) fn reload(&self, choice: u8, denied: u8) {
        let mut state = self.state();
        if !state.is_stopping {
            (state.settings, state.denied) = (settings(choice), denied);
            state.settings_version += 1;
        }
    }

    pub(super) fn add_link(&self, lane: u16, payload_max: usize) -> Arc<Link> {
        let links = &mut self.state().links;
        let state = Mutex::new(LinkState { capacity: usize::MAX, ..LinkState::default() });
        let link = Arc::new(Link { id: LinkId(links.len() as u64), lane, payload_max, state });
        links.push(Arc::clone(&link));
        link
    }

    /// Panics if the layer has queued a frame on an open link, and has not asked for it to be written.
    pub(super) fn check_written(&self) {
        for link in &self.state().links {
            let state = link.state();
            assert!(state.is_closed || !state.needs_write, "{} is not written", link.id);
        }
    }

    pub(super) fn count(&self, reached: &mut Reached) {
        let state = self.state();
        (reached.released, reached.exported, reached.shutdowns) =
            (state.released, state.exported, state.shutdowns);
        for link in &state.links {
            let sent = &link.state().sent;
            reached.packs_sent += sent.packs;
            reached.pieces_sent += sent.pieces;
            reached.gaps_sent += sent.gaps;
            reached.losses += sent.restarts;
        }
    }
}

/// The two lowest bits of `choice` remove a peer each, and the third limits the bulk rate.
fn settings(choice: u8) -> HostSettings {
    let peers = PEERS.into_iter().filter(|peer| choice & peer.0 == 0);
    HostSettings {
        learned: Vec::new(),
        committed_voters: Vec::new(),
        members: [LOCAL].into_iter().chain(peers).map(|id| (id, Role::Voter)).collect(),
        payload_max: PAYLOAD_MAX,
        bulk_rate: (choice & 4 != 0).then_some(1 << 20),
        shutdown_by: None,
    }
}

impl Host for Node {
    fn replica(&self) -> ReplicaId {
        LOCAL
    }

    fn cluster(&self) -> ClusterId {
        CLUSTER
    }

    fn now(&self) -> Instant {
        self.time()
    }

    fn permits(&self, replica: ReplicaId, command: Command) -> bool {
        let bit = [LAYER, Command::REQUEST, Command::REPLY].iter().position(|&known| known == command);
        let bit = bit.expect("a command of the layer") + if replica == LOCAL { 0 } else { 3 };
        self.state().denied >> bit & 1 == 0
    }

    fn link(&self, link: LinkId) -> Option<Arc<dyn LinkQueue>> {
        let link = Arc::clone(&self.state().links[link.0 as usize]);
        let is_closed = link.state().is_closed;
        (!is_closed).then_some(link)
    }

    fn has_links(&self) -> bool {
        self.state().links.iter().any(|link| !link.state().is_closed)
    }

    fn settings(&self) -> HostSettings {
        self.state().settings.clone()
    }

    fn settings_version(&self) -> u64 {
        self.state().settings_version
    }

    fn reserve_bulk_slot(&self, earliest: Instant, length: Duration) -> Instant {
        let mut state = self.state();
        let start = state.bulk_reserved_until.max(earliest);
        state.bulk_reserved_until = start + length;
        start
    }

    fn count_backpressure(&self) {}

    fn release(&self, peer: ReplicaId, _lane: u16) {
        let mut state = self.state();
        assert!(state.settings.members.iter().all(|&(id, _)| id != peer), "a member was released");
        state.released += 1;
    }

    fn restrict_hand_off(&self, links: Vec<LinkId>, _: u64) {
        self.state().exported += links.len();
    }

    fn announce_shutdown(&self, deadline: Instant) {
        let mut state = self.state();
        state.settings.shutdown_by = Some(deadline);
        state.settings_version += 1;
    }

    fn shutdown(&self) {
        let mut state = self.state();
        state.is_stopping = true;
        state.shutdowns += 1;
    }

    fn is_stopping(&self) -> bool {
        self.state().is_stopping
    }
}

pub(super) struct Link {
    pub(super) id: LinkId,
    lane: u16,
    pub(super) payload_max: usize,
    state: Mutex<LinkState>,
}

#[derive(Default)]
pub(super) struct LinkState {
    /// The number of frames that the link still accepts.
    pub(super) capacity: usize,
    /// What the layer has sent on this link, and on those that it renews.
    pub(super) sent: Traffic,
    backlog: u64,
    is_closed: bool,
    needs_write: bool,
    /// Whether the next frame may be one that the previous link refused, and that was built for its limit.
    may_inherit_frame: bool,
}

impl Link {
    pub(super) fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().expect("no panic")
    }

    pub(super) fn close(&self) {
        self.state().is_closed = true;
    }

    pub(super) fn drain(&self) {
        let mut state = self.state();
        (state.backlog, state.capacity) = (0, usize::MAX);
    }

    /// Takes over the session of a link that this one renews.
    pub(super) fn continue_from(&self, old: &Self) {
        let mut state = self.state();
        (state.sent, state.may_inherit_frame) = (std::mem::take(&mut old.state().sent), true);
    }
}

impl LinkQueue for Link {
    fn lane(&self) -> u16 {
        self.lane
    }

    fn payload_max(&self) -> usize {
        self.payload_max
    }

    fn round_trip(&self) -> Option<Duration> {
        (self.id.0 % 2 == 1).then_some(Duration::from_millis(20))
    }

    fn append(&self, header: &GenericHeader, body: &mut Bytes) -> Result<(), SendCause> {
        let mut state = self.state();
        let is_inherited = std::mem::take(&mut state.may_inherit_frame);
        let cause = if body.len() > self.payload_max {
            assert!(is_inherited, "a body of {} bytes exceeds the link's {}", body.len(), self.payload_max);
            // The layer has counted the frame, and the peer finds the gap.
            state.sent.add(header, body);
            let (found, limit) = ((HEADER_SIZE + body.len()) as u32, (HEADER_SIZE + self.payload_max) as u32);
            SendCause::Frame(FrameError::Size { found, limit })
        } else if state.is_closed {
            SendCause::Closed
        } else if state.capacity == 0 {
            SendCause::Backpressure { frames: 1, bytes: state.backlog }
        } else {
            state.sent.add(header, body);
            state.capacity -= 1;
            state.backlog += (HEADER_SIZE + body.len()) as u64;
            state.needs_write = true;
            body.clear();
            return Ok(());
        };
        Err(cause)
    }

    fn backlog(&self) -> u64 {
        self.state().backlog
    }

    fn write(&self) {
        self.state().needs_write = false;
    }

    fn request_write(&self) {
        self.write();
    }

    fn set_waiting(&self, waiting: Waiting) {
        assert!(waiting.items > 0 || waiting == Waiting::default(), "{waiting:?}");
    }
}
