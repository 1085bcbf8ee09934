//! [`Target`]: encodes the requests for one node of one group, and decodes its replies.

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use replink_tokio::{Bytes, Call, CodecError, ErrorKind, HistoryId, PeerError, ReplicaId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{CallError, Failure};
use crate::router::Router;
use crate::sent_snapshots::Transfer;
use crate::undecodable::Follower;
use crate::warnings::Topic;
use crate::wire::{Encoding, Header, Kind, Refusal};

/// The initial capacity of a request, which suffices for one without entries.
pub(crate) const SMALL_REQUEST_SIZE: usize = 256;

/// The node that a client's requests are meant for.
#[derive(Clone)]
pub struct Target<Id> {
    pub router: Router,
    pub group: u64,
    pub id: Id,
    pub slot: Slot,
}

/// The directory's answer for a node.
#[derive(Clone)]
pub enum Slot {
    Known(ReplicaId),
    /// Asks again. openraft keeps a client, and the directory may learn of the node later.
    Missing(Arc<dyn Fn() -> Option<ReplicaId> + Send + Sync>),
}

impl Slot {
    pub(crate) fn get(&self) -> Option<ReplicaId> {
        match self {
            Self::Known(slot) => Some(*slot),
            Self::Missing(locate) => locate(),
        }
    }
}

impl<Id: Serialize + Display> Target<Id> {
    pub(crate) fn encoding(&self) -> Encoding {
        self.router.encoding
    }

    pub(crate) fn history(&self) -> Option<HistoryId> {
        self.router.history()
    }

    pub(crate) fn follower(&self) -> Option<Follower> {
        Some(Follower { group: self.group, slot: self.slot.get()? })
    }

    /// Notes that a snapshot which ends at `last_index` is on its way to the node.
    pub fn begin_transfer(&self, last_index: u64) -> Option<Transfer> {
        Some(self.router.sent_snapshots().begin_transfer(self.follower()?, last_index))
    }

    /// Encodes a request that belongs to no stream.
    pub(crate) fn encode_single(&self, kind: Kind, rpc: &impl Serialize) -> Result<Vec<u8>, CallError> {
        self.encode(kind, kind.stream_field(self.history(), 0), rpc, SMALL_REQUEST_SIZE)
    }

    /// Encodes a request with the header field `stream`, in a buffer with capacity for `size` bytes.
    pub(crate) fn encode(
        &self,
        kind: Kind,
        stream: u64,
        rpc: &impl Serialize,
        size: usize,
    ) -> Result<Vec<u8>, CallError> {
        let encoding = self.encoding();
        let mut request = Header { encoding, kind, group: self.group, stream }.write(size);
        encoding.write(&mut request, &self.id).map_err(CallError::Encode)?;
        encoding.write(&mut request, rpc).map_err(CallError::Encode)?;
        Ok(request)
    }

    pub(crate) fn call(&self, request: Vec<u8>, timeout: Duration) -> Result<Call, CallError> {
        let slot = self.slot.get().ok_or(CallError::NoSlot)?;
        Ok(self.router.cluster.request(slot, &request.into()).timeout(timeout))
    }

    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        reply: Result<Bytes, PeerError>,
    ) -> Result<T, CallError> {
        let reply = reply.map_err(CallError::Peer)?;
        let response = self.encoding().read_reply(&reply).map_err(CallError::Decode)?;
        if let Err(Refusal::OtherHistory(other)) = &response
            && let Some(slot) = self.slot.get()
        {
            self.router.report_other_history(slot, *other);
        }
        response.map_err(CallError::Refused)
    }

    /// Classifies the error of the RPC `action`.
    pub fn failure(&self, error: &CallError, action: impl Display) -> Failure {
        if matches!(error, CallError::Peer(error) if error.kind() == ErrorKind::UnknownPeer) {
            self.report_missing_link();
        }
        error.failure(action, &self.id)
    }

    /// Logs that the cluster's roster lacks the node, unless this group drives that roster and is about to
    /// add it.
    fn report_missing_link(&self) {
        let Self { group, id, .. } = self;
        let message = match self.router.driving_group() {
            Some(driving) if driving == *group => return,
            Some(driving) => format!(
                "node {id} of group {group} has no link, because group {driving} drives the roster and lacks it; add a node \
                 to group {driving} first and remove it from there last, or do not call drive_roster"
            ),
            None => format!(
                "node {id} of group {group} has no link, because the cluster's nodes lack its slot; the last table that was \
                 set chooses the links, so list the nodes of all groups in each table, and check this node's slot"
            ),
        };
        self.warn(Topic::NotInRoster(*group), &message);
    }

    /// Logs that the node lacks the entry `lost`, which it has acknowledged. openraft would stop replicating
    /// to it in silence.
    pub(crate) fn report_log_reversion(&self, lost: &impl Display) {
        let Self { group, id, .. } = self;
        let message = format!(
            "the log of node {id} in group {group} has gone back: it lacks the entry {lost}, which it had acknowledged; \
             if it has lost its disk or was restored alone, remove it and let it join with a new node ID"
        );
        self.warn(Topic::LogReversion, &message);
    }

    /// Logs that the node's last `count` responses have missed openraft's `limit`.
    pub(crate) fn report_late_responses(&self, count: u32, limit: Duration) {
        let Self { group, id, .. } = self;
        let message = format!(
            "node {id} in group {group} has answered none of the last {count} appends within {limit:?}; if its link or \
             its disk is that slow, raise openraft's heartbeat_interval"
        );
        self.warn(Topic::LateResponses, &message);
    }

    /// Logs that the entry `log_id` cannot be encoded, which stops replication at that entry.
    pub(crate) fn report_unsendable_entry(&self, log_id: &impl Display, error: &CodecError) {
        let Self { group, id, .. } = self;
        let message = format!(
            "the entry {log_id} of group {group} cannot be sent to node {id}, and blocks the later ones: {error}; call \
             Group::check_entry before proposing an entry"
        );
        self.warn(Topic::UnsendableEntry, &message);
    }

    /// Logs that the node cannot decode the batch that ends with the entry `last`.
    pub(crate) fn report_undecodable_entry(&self, last: &impl Display) {
        let Self { group, id, .. } = self;
        let message = format!(
            "node {id} in group {group} cannot decode one of the entries up to {last}, and gets no heartbeats until those have \
             committed, so that another node can lead; upgrade all replicas before proposing a new kind of entry"
        );
        self.warn(Topic::UndecodableEntry, &message);
    }

    /// Logs that the node needs a snapshot although it has just installed one.
    pub(crate) fn report_repeated_snapshot(&self) {
        let Self { group, id, .. } = self;
        let message = format!(
            "node {id} in group {group} has just installed a snapshot and needs another, because the entries after the first \
             were purged during its transfer; if this repeats, the node cannot catch up, so raise openraft's \
             max_in_snapshot_log_to_keep above the number of entries that are written during one transfer"
        );
        self.warn(Topic::RepeatedSnapshot, &message);
    }

    /// Logs why a snapshot has failed, which openraft does not.
    pub(crate) fn report_snapshot_error(&self, error: &CallError) {
        let topic = match error {
            CallError::Snapshot(_) => Topic::SnapshotSource,
            // These are usual while the node starts, and their warning would suppress that of a real fault.
            CallError::Refused(Refusal::NoGroup) => return,
            CallError::Peer(error) if !error.may_have_arrived() && error.kind() != ErrorKind::TooLarge => {
                return;
            }
            _ => Topic::SnapshotTransfer,
        };
        let Self { group, id, .. } = self;
        self.warn(topic, &format!("the snapshot of group {group} for node {id} has failed: {error}"));
    }

    fn warn(&self, topic: Topic, message: &str) {
        if let Some(slot) = self.slot.get() {
            self.router.warn(topic, slot, message);
        }
    }

    /// Sends an RPC that overtakes the appends.
    pub async fn call_urgent<T: DeserializeOwned>(
        &self,
        kind: Kind,
        rpc: &(impl Serialize + Sync),
        timeout: Duration,
    ) -> Result<T, CallError> {
        let request = self.encode_single(kind, rpc)?;
        self.decode(self.call(request, timeout)?.urgent().await)
    }
}

/// Shows the target as the `Client` that users know.
impl<Id: fmt::Debug> fmt::Debug for Target<Id> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("group", &self.group)
            .field("target", &self.id)
            .field("slot", &self.slot.get())
            .finish_non_exhaustive()
    }
}
