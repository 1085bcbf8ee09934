//! Sends the store's requests over replink.

use std::time::Duration;

use bytes::Bytes;
use replink_tokio::{Cluster, HistoryId, ReplicaId};
use thiserror::Error;

use super::message::decode_stamped;
use super::{Operation, PeerRequest, PeerResponse, Stamp, encode};

/// The connection to all other replicas. Clones share their state.
pub(crate) type Peers = Cluster;

/// Why a request got no response.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallError {
    /// The peer has not handled the request, and never will.
    #[error("the peer is unreachable, or refused the request")]
    NotSent,
    /// The request was sent, and then the link went down or the request timed out.
    #[error("the link went down or the request timed out")]
    Lost,
    /// The response could not be decoded, or has the wrong type.
    #[error("the response is malformed")]
    Malformed,
}

/// Sends `request` to `peer` and waits at most `time_limit` for the response.
pub(crate) async fn call(
    peers: &Peers,
    peer: u64,
    request: &PeerRequest,
    time_limit: Duration,
) -> Result<PeerResponse, CallError> {
    let body = exchange(peers, peer, request, None, time_limit).await?;
    postcard::from_bytes(&body).map_err(|_| CallError::Malformed)
}

/// Like [`call`], but names this replica's `history`. Also returns the peer's stamp, which earlier releases
/// lack.
pub(crate) async fn call_stamped(
    peers: &Peers,
    peer: u64,
    request: &PeerRequest,
    history: Option<HistoryId>,
    time_limit: Duration,
) -> Result<(PeerResponse, Option<Stamp>), CallError> {
    let body = exchange(peers, peer, request, Some(Stamp::new(history)), time_limit).await?;
    decode_stamped(&body).map_err(|_| CallError::Malformed)
}

/// Like [`call`], but does not decode the response.
pub(crate) async fn exchange(
    peers: &Peers,
    peer: u64,
    request: &PeerRequest,
    stamp: Option<Stamp>,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    let peer = u8::try_from(peer).map(ReplicaId).map_err(|_| CallError::NotSent)?;
    let body = stamp.map_or_else(|| encode(request), |stamp| encode(&(request, stamp)));
    let body = body.map_err(|_| CallError::NotSent)?;
    let call = peers.request(peer, &body).timeout(time_limit);
    let call = match request {
        // A snapshot must not delay votes and heartbeats.
        PeerRequest::Snapshot(_) => call.bulk(),
        // Readiness depends on the reply, which must not wait behind the leader's entries.
        PeerRequest::Leader(Operation::ReadIndex) => call.urgent(),
        _ => call,
    };
    call.await.map_err(|error| if error.may_have_arrived() { CallError::Lost } else { CallError::NotSent })
}
