//! [`Target`]: encodes the requests for one node of one group, and decodes its replies.

use std::time::Duration;

use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{RPCTypes, RaftTypeConfig};
use replink_tokio::{Bytes, Call, CodecError, ErrorKind, HistoryId, PeerError, ReplicaId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CallError;
use crate::router::Router;
use crate::warnings::Topic;
use crate::wire::{Encoding, Header, Kind, Refusal};

/// The initial capacity of a request, which suffices for one without entries.
pub(crate) const SMALL_REQUEST_SIZE: usize = 256;

/// The node that a client's requests are meant for.
pub(crate) struct Target<C: RaftTypeConfig> {
    pub(crate) router: Router,
    pub(crate) group: u64,
    pub(crate) id: C::NodeId,
    pub(crate) slot: Option<ReplicaId>,
}

impl<C: RaftTypeConfig> Target<C> {
    pub(crate) fn encoding(&self) -> Encoding {
        self.router.encoding
    }

    pub(crate) fn history(&self) -> Option<HistoryId> {
        self.router.history()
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
        Ok(self.router.cluster.request(self.slot.ok_or(CallError::NoSlot)?, &request.into()).timeout(timeout))
    }

    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        reply: Result<Bytes, PeerError>,
    ) -> Result<T, CallError> {
        let reply = reply.map_err(CallError::Peer)?;
        let response = self.encoding().read_reply(&reply).map_err(CallError::Decode)?;
        if let (Err(Refusal::OtherHistory(other)), Some(slot)) = (&response, self.slot) {
            self.router.report_other_history(slot, *other);
        }
        response.map_err(CallError::Refused)
    }

    /// Logs that the node lacks the entry `lost`, which it has acknowledged. openraft would stop replicating to it in
    /// silence.
    pub(crate) fn report_log_reversion(&self, lost: &LogIdOf<C>) {
        let Self { group, id, .. } = self;
        let message = format!(
            "the log of node {id} in group {group} has gone back: it lacks the entry {lost}, which it had acknowledged; \
             if it has lost its disk or was restored alone, remove it and let it join with a new node ID"
        );
        self.warn(Topic::LogReversion, &message);
    }

    /// Logs that the entry `log_id` cannot be encoded, which stops replication at that entry.
    pub(crate) fn report_unsendable_entry(&self, log_id: &LogIdOf<C>, error: &CodecError) {
        let Self { group, id, .. } = self;
        let message = format!(
            "the entry {log_id} of group {group} cannot be sent to node {id}, and blocks the later ones: {error}; call \
             Group::check_entry before proposing an entry"
        );
        self.warn(Topic::UnsendableEntry, &message);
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
        if let Some(slot) = self.slot {
            self.router.warn(topic, slot, message);
        }
    }

    /// Sends an urgent RPC on behalf of the owner of `vote`.
    pub(crate) async fn call_urgent<T: DeserializeOwned>(
        &self,
        (kind, action): (Kind, RPCTypes),
        rpc: &(impl Serialize + Sync),
        vote: &VoteOf<C>,
        option: &RPCOption,
    ) -> Result<T, RPCError<C>> {
        let timeout = option.soft_ttl();
        let call = async {
            let request = self.encode_single(kind, rpc)?;
            self.decode(self.call(request, timeout)?.urgent().await)
        };
        call.await.map_err(|error| error.into_rpc_error(action, vote, &self.id, timeout))
    }
}
