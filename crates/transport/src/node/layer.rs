//! The node's side of [`internals`](crate::internals): what it keeps and does for a message layer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{ClusterId, Command, GenericHeader, HEADER_SIZE, ReplicaId};

use super::handle::Handle;
use super::lane::PeerLane;
use super::link::SharedLink;
use super::mailbox::ControlCommand;
use super::shared::{Shared, lock};
use crate::driver::Socket;
use crate::internals::{Host, HostSettings, LinkQueue, Waiting};
use crate::mesh::LinkId;
use crate::{DURATION_MAX, SendCause};

/// The state that the message layers on a node's shards share with the node and with each other.
#[derive(Default)]
pub(super) struct LayerState {
    /// `None` on a node without a message layer.
    attachment: OnceLock<Attachment>,
    settings_version: AtomicU64,
    /// The end of the last slot that was reserved for bulk traffic.
    bulk_reserved_until: Mutex<Option<Instant>>,
    /// The only links that a hand-off may pass on, or `None` for all.
    exportable: Mutex<Option<Vec<LinkId>>>,
    drain: Mutex<Drain>,
}

/// The progress of a shutdown across the layers.
#[derive(Default)]
struct Drain {
    deadline: Option<Instant>,
    /// The number of layers that have neither drained nor been dropped.
    running: usize,
}

struct Attachment {
    command: Command,
    removal_grace: Duration,
}

impl LayerState {
    /// Returns whether the layer, and not the node, applies the command policy to `command`.
    pub(super) fn checks(&self, command: Command) -> bool {
        self.attachment.get().is_some_and(|attachment| attachment.command == command)
    }

    /// Returns how long the links of a removed member may stay up, or `None` if the node has no layer.
    pub(super) fn removal_grace(&self) -> Option<Duration> {
        self.attachment.get().map(|attachment| attachment.removal_grace)
    }

    pub(super) fn may_export(&self, link: LinkId) -> bool {
        lock(&self.exportable).as_ref().is_none_or(|links| links.contains(&link))
    }

    pub(super) fn settings_changed(&self) {
        self.settings_version.fetch_add(1, Ordering::Release);
    }
}

impl<S: Socket> Handle<S> {
    /// Prepares the node for a message layer. The arguments of the first call apply to all shards.
    ///
    /// Frames with `command` pass the node's command policy, because they carry items of several kinds. The layer
    /// applies the policy to those. The links of a removed member stay up until the layer
    /// [releases](Host::release) them, or for at most `removal_grace`.
    #[doc(hidden)]
    pub fn attach_layer(&self, command: Command, removal_grace: Duration) -> Box<dyn Host> {
        let removal_grace = removal_grace.min(DURATION_MAX);
        self.shared.layer.attachment.get_or_init(|| Attachment { command, removal_grace });
        lock(&self.shared.layer.drain).running += 1;
        Box::new(NodeHost { node: self.clone(), is_running: AtomicBool::new(true) })
    }
}

struct NodeHost<S: Socket> {
    node: Handle<S>,
    /// Whether this layer counts in [`Drain::running`].
    is_running: AtomicBool,
}

impl<S: Socket> NodeHost<S> {
    /// Stops counting this layer. Returns whether it was the last one, and whether a shutdown was announced.
    fn leave(&self) -> (bool, bool) {
        let mut drain = lock(&self.node.shared.layer.drain);
        drain.running -= usize::from(self.is_running.swap(false, Ordering::Relaxed));
        (drain.running == 0, drain.deadline.is_some())
    }
}

/// A dropped layer must not hold up the shutdown of the others.
impl<S: Socket> Drop for NodeHost<S> {
    fn drop(&mut self) {
        if self.leave() == (true, true) {
            self.node.shutdown();
        }
    }
}

impl<S: Socket> Host for NodeHost<S> {
    fn replica(&self) -> ReplicaId {
        self.node.replica()
    }

    fn cluster(&self) -> ClusterId {
        self.node.cluster()
    }

    fn now(&self) -> Instant {
        self.node.shared.now()
    }

    fn permits(&self, replica: ReplicaId, command: Command) -> bool {
        self.node.permits(replica, command)
    }

    fn restricts_commands(&self) -> bool {
        self.node.shared.permissions.restricts_commands()
    }

    fn link(&self, link: LinkId) -> Option<Arc<dyn LinkQueue>> {
        let link = self.node.shared.routes.find_by_id(link)?;
        Some(Arc::new(NodeLink { shared: Arc::clone(&self.node.shared), link }))
    }

    fn has_links(&self) -> bool {
        !self.node.shared.routes.all().is_empty()
    }

    fn settings(&self) -> HostSettings {
        let settings = self.node.shared.settings.accepted();
        HostSettings {
            members: settings.mesh.roster().collect(),
            learned: settings.mesh.learned.iter().copied().collect(),
            committed_voters: settings.committed_voters(),
            payload_max: payload_max(settings.config.link.max_frame_size),
            bulk_rate: settings.config.link.bulk_rate,
            shutdown_by: lock(&self.node.shared.layer.drain).deadline,
        }
    }

    fn settings_version(&self) -> u64 {
        self.node.shared.layer.settings_version.load(Ordering::Acquire)
    }

    fn reserve_bulk_slot(&self, earliest: Instant, length: Duration) -> Instant {
        let mut reserved_until = lock(&self.node.shared.layer.bulk_reserved_until);
        let start = reserved_until.map_or(earliest, |until| until.max(earliest));
        *reserved_until = Some(start + length);
        start
    }

    fn count_backpressure(&self) {
        self.node.shared.counters.backpressure.fetch_add(1, Ordering::Relaxed);
    }

    fn release(&self, peer: ReplicaId, lane: u16) {
        self.node.shared.mailboxes.send_to_control(ControlCommand::Release(PeerLane { peer, lane }));
    }

    fn restrict_hand_off(&self, links: Vec<LinkId>) {
        *lock(&self.node.shared.layer.exportable) = Some(links);
    }

    fn announce_shutdown(&self, deadline: Instant) {
        let Shared { layer, mailboxes, .. } = &*self.node.shared;
        {
            let earliest = &mut lock(&layer.drain).deadline;
            *earliest = Some(earliest.map_or(deadline, |earlier| earlier.min(deadline)));
        }
        layer.settings_changed();
        (0..mailboxes.shard_count()).for_each(|shard| mailboxes.wake(shard));
    }

    fn shutdown(&self) {
        if let (true, _) = self.leave() {
            self.node.shutdown();
        }
    }

    fn is_stopping(&self) -> bool {
        self.node.shared.lifecycle.is_stopping()
    }
}

struct NodeLink<S> {
    shared: Arc<Shared<S>>,
    link: Arc<SharedLink<S>>,
}

impl<S: Socket> LinkQueue for NodeLink<S> {
    fn lane(&self) -> u16 {
        self.link.peer().lane
    }

    fn payload_max(&self) -> usize {
        payload_max(self.link.max_frame_size)
    }

    fn round_trip(&self) -> Option<Duration> {
        self.link.round_trip().map(|round_trip| round_trip.last)
    }

    fn append(&self, header: &GenericHeader, body: &mut Bytes) -> Result<(), SendCause> {
        let Self { shared, link } = self;
        if shared.denies(shared.replica, header.command) {
            return Err(SendCause::Denied(header.command));
        }
        link.outbound.append(header, body).map(drop).inspect_err(|cause| {
            if cause.is_backpressure() {
                shared.flusher.request_drained(link);
            }
        })
    }

    fn backlog(&self) -> u64 {
        let bytes = self.link.outbound.stats().queued_bytes;
        if bytes > 0 {
            self.shared.flusher.request_drained(&self.link);
        }
        bytes
    }

    fn write(&self) {
        self.link.outbound.write_queued();
        self.shared.flusher.after_write(&self.link);
    }

    fn request_write(&self) {
        self.shared.flusher.request_flush(&self.link);
    }

    fn set_waiting(&self, waiting: Waiting) {
        *lock(&self.link.waiting) = waiting;
    }
}

fn payload_max(max_frame_size: u32) -> usize {
    (max_frame_size as usize).saturating_sub(HEADER_SIZE)
}
