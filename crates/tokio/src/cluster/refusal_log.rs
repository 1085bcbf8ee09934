//! [`RefusalLog`]: warns of refused messages that no `PeerDown` reports.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use replink_requests::internals::Throttle;
use replink_requests::{ErrorKind, PeerError};
use replink_transport::frame::ReplicaId;
use replink_transport::internals::lock;

use super::CodecError;
use super::log_queue::LogQueue;

/// Many senders ignore errors, because some peer is often down. After these refusals the link stays up, so
/// the peer gets the later messages and never learns of the gap.
///
/// A peer's refusal of a single request is not logged. Its caller waits for the result, and may split a batch
/// that is too large.
pub(super) struct RefusalLog {
    replica: ReplicaId,
    full_queue: Throttles,
    /// For messages that no retry can send. A queue that is often full must not hide those.
    unsendable: Throttles,
    unencodable: Mutex<Throttle>,
    queue: LogQueue,
}

/// Each peer has its own, because a broadcast would otherwise always name the first one.
type Throttles = Mutex<BTreeMap<ReplicaId, Throttle>>;

impl RefusalLog {
    pub(super) fn new(replica: ReplicaId, queue: LogQueue) -> Self {
        Self {
            replica,
            full_queue: Mutex::default(),
            unsendable: Mutex::default(),
            unencodable: Mutex::default(),
            queue,
        }
    }

    pub(super) fn warn_of_unsent(&self, error: &PeerError, now: Instant) {
        let (throttles, remedy) = match error.kind() {
            ErrorKind::QueueFull => {
                (&self.full_queue, "if the peer needs every message, await Cluster::send or send_urgent")
            }
            ErrorKind::TooLarge => {
                (&self.unsendable, "split it, and note that max_frame_size includes a header of 256 bytes")
            }
            ErrorKind::NotPermitted => (&self.unsendable, "check its role and the command policy"),
            _ => return,
        };
        let admitted = lock(throttles).entry(error.peer()).or_default().admit(now);
        let Some(suppressed) = admitted else { return };
        let (replica, error) = (self.replica, error.to_string());
        self.queue.push(move || {
            tracing::warn!(%replica, suppressed, "a message was not sent: {error}; {remedy}");
        });
    }

    pub(super) fn warn_of_unencodable(&self, error: &CodecError, now: Instant) {
        let admitted = lock(&self.unencodable).admit(now);
        let Some(suppressed) = admitted else { return };
        let (replica, error) = (self.replica, error.to_string());
        self.queue.push(move || {
            tracing::warn!(
                %replica,
                suppressed,
                ?error,
                "a value cannot be encoded, and was not sent; change its type or the codec"
            );
        });
    }
}
