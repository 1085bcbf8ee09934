//! Handles what other replicas send.

use std::sync::Arc;

use replink_openraft::Network;
use replink_tokio::{Incoming, Received, Responder};

use super::{PeerRequest, PeerResponse};
use crate::compat::{self, RaftServer};
use crate::join::Admission;
use crate::leader::Leader;
use crate::status::StatusObserver;

/// Dispatches a peer's request to Raft, the leader or the status observer.
pub(crate) struct RequestHandler {
    pub(crate) network: Network,
    pub(crate) compat: RaftServer,
    pub(crate) admission: Admission,
    pub(crate) leader: Leader,
    pub(crate) observer: StatusObserver,
}

impl RequestHandler {
    async fn answer(self: Arc<Self>, request: PeerRequest, responder: Responder) {
        // Boxing the large futures keeps the task of every other request small.
        let response = match request {
            PeerRequest::Append(rpc) => PeerResponse::Append(self.compat.append(rpc).await),
            PeerRequest::Vote(rpc) => PeerResponse::Vote(self.compat.vote(rpc).await),
            PeerRequest::Snapshot(chunk) => {
                PeerResponse::Snapshot(Box::pin(self.compat.snapshot(chunk)).await)
            }
            PeerRequest::Leader(operation) => {
                PeerResponse::Leader(Box::pin(self.leader.execute(operation)).await)
            }
            PeerRequest::Status => PeerResponse::Status(self.observer.own()),
        };
        match compat::encode_response(&response) {
            Ok(body) => {
                if let Err(error) = responder.reply(&body).await {
                    tracing::info!("a response was dropped: {error}");
                }
            }
            Err(error) => tracing::error!("cannot encode a response: {error}"),
        }
    }
}

/// Runs each request on `handler` in its own task, until the cluster has stopped.
pub(crate) async fn answer_requests(mut incoming: Incoming, handler: RequestHandler) {
    let handler = Arc::new(handler);
    while let Some(received) = incoming.recv().await {
        match handler.network.handle(received) {
            Some(Received::Join(request)) => {
                let handler = Arc::clone(&handler);
                tokio::spawn(async move { handler.admission.answer(request).await });
            }
            Some(Received::Request(body, responder)) => match postcard::from_bytes(&body) {
                Ok(request) => drop(tokio::spawn(Arc::clone(&handler).answer(request, responder))),
                Err(error) => tracing::warn!("replica {} sent an unknown request: {error}", responder.peer()),
            },
            Some(Received::PeerUp(peer)) => {
                tracing::info!("replica {peer} is up");
                handler.compat.releases().probe(peer.0.into());
            }
            Some(Received::PeerDown(peer)) => tracing::info!("replica {peer} is down"),
            _ => {}
        }
    }
}
