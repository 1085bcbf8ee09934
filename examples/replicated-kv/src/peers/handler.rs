//! Handles requests from other replicas.

use super::{OperationError, PeerRequest, PeerResponse};
use crate::leader::Leader;
use crate::status::StatusObserver;
use crate::types::Raft;

/// Dispatches a peer's request to Raft, the leader or the status observer.
pub(crate) struct RequestHandler {
    pub(crate) raft: Raft,
    pub(crate) leader: Leader,
    pub(crate) observer: StatusObserver,
}

impl RequestHandler {
    pub(super) async fn handle(&self, request: PeerRequest) -> PeerResponse {
        match request {
            // Boxing this large future keeps the task of every other request small.
            PeerRequest::Leader(operation) => {
                PeerResponse::Leader(Box::pin(self.leader.execute(operation)).await)
            }
            PeerRequest::Status => PeerResponse::Status(self.observer.own()),
            request => handle_raft_request(&self.raft, request).await,
        }
    }
}

/// Handles Raft's own RPCs. Any other request gets `NotLeader`.
pub(crate) async fn handle_raft_request(raft: &Raft, request: PeerRequest) -> PeerResponse {
    match request {
        PeerRequest::Append(rpc) => PeerResponse::Append(raft.append_entries(rpc).await),
        PeerRequest::Vote(rpc) => PeerResponse::Vote(raft.vote(rpc).await),
        PeerRequest::Snapshot(rpc) => PeerResponse::Snapshot(raft.install_snapshot(rpc).await),
        PeerRequest::Leader(_) | PeerRequest::Status => PeerResponse::Leader(Err(OperationError::NotLeader)),
    }
}
