//! [`RefusalLog`]: warns of refused messages that no `PeerDown` reports.

use std::sync::Mutex;
use std::time::Instant;

use replink_requests::internals::Throttle;
use replink_requests::{ErrorKind, PeerError};
use replink_transport::frame::ReplicaId;

use super::node::lock;

/// Many senders ignore errors, because some peer is often down. After these refusals the link stays up, so
/// the peer gets the later messages and never learns of the gap.
#[derive(Default)]
pub(super) struct RefusalLog {
    full_queue: Mutex<Throttle>,
    /// For messages that no retry can send. The refusals of one slow peer must not hide those.
    unsendable: Mutex<Throttle>,
}

impl RefusalLog {
    pub(super) fn warn(&self, replica: ReplicaId, error: &PeerError, now: Instant) {
        let (throttle, remedy) = match error.kind() {
            ErrorKind::QueueFull => {
                (&self.full_queue, "if the peer needs every message, await Cluster::send")
            }
            ErrorKind::TooLarge => (&self.unsendable, "split it, or send it as a stream"),
            ErrorKind::NotPermitted => (&self.unsendable, "check its role and the command policy"),
            _ => return,
        };
        let admitted = lock(throttle).admit(now);
        if let Some(suppressed) = admitted {
            tracing::warn!(%replica, suppressed, "a message was not sent: {error}; {remedy}");
        }
    }
}
