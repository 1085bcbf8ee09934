//! Sends the store's requests over replink.

use std::time::Duration;

use bytes::Bytes;
use replink_tokio::{Cluster, ReplicaId};
use thiserror::Error;

use super::{PeerRequest, PeerResponse, encode};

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
    postcard::from_bytes(&exchange(peers, peer, request, time_limit).await?).map_err(|_| CallError::Malformed)
}

/// Like [`call`], but does not decode the response.
pub(crate) async fn exchange(
    peers: &Peers,
    peer: u64,
    request: &PeerRequest,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    let peer = u8::try_from(peer).map(ReplicaId).map_err(|_| CallError::NotSent)?;
    let body = encode(request).map_err(|_| CallError::NotSent)?;
    let call = peers.request(peer, &body).timeout(time_limit);
    // A snapshot must not delay votes and heartbeats.
    let call = if matches!(request, PeerRequest::Snapshot(_)) { call.bulk() } else { call };
    call.await.map_err(|error| if error.may_have_arrived() { CallError::Lost } else { CallError::NotSent })
}
