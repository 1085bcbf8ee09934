//! Carries the RPCs over replink.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replink_tokio::{Cluster, Codec, CodecError, ErrorKind, Incoming, Received, ReplicaId};

use super::{CallError, PeerRequest, PeerResponse, RequestHandler, Rpc};

/// The connection to all other replicas. Clones share their state.
pub(crate) type Peers = Cluster<StoreCodec>;

impl Rpc for Peers {
    async fn call(
        &self,
        peer: u64,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, CallError> {
        let peer = u8::try_from(peer).map(ReplicaId).map_err(|_| CallError::NotSent)?;
        let call = self.request(peer, request).timeout(time_limit);
        // A snapshot must not delay votes and heartbeats.
        let call = if matches!(request, PeerRequest::Snapshot(_)) { call.bulk() } else { call };
        call.await.map_err(|error| match error.kind() {
            _ if !error.may_have_arrived() => CallError::NotSent,
            ErrorKind::Decode => CallError::Malformed,
            _ => CallError::Lost,
        })
    }
}

/// Runs each request on `handler` in its own task, until the cluster has stopped.
pub(crate) async fn answer_requests(mut incoming: Incoming<StoreCodec>, handler: RequestHandler) {
    let handler = Arc::new(handler);
    while let Some(received) = incoming.recv().await {
        match received {
            Received::Request(request, responder) => {
                let handler = Arc::clone(&handler);
                tokio::spawn(async move {
                    let response = handler.handle(request).await;
                    if let Err(error) = responder.reply(&response).await {
                        tracing::info!("a response was dropped: {error}");
                    }
                });
            }
            Received::PeerUp(peer) => tracing::info!("replica {peer} is up"),
            Received::PeerDown(peer) => tracing::info!("replica {peer} is down"),
            Received::Undecodable(error) => tracing::warn!("{error}"),
            _ => {}
        }
    }
}

/// Encodes like `replink_tokio::Postcard`, but decodes replies with [`PeerResponse::decode`], which is safe from
/// deeply nested errors.
pub(crate) struct StoreCodec;

impl Codec for StoreCodec {
    type Message = Infallible;
    type Request = PeerRequest;
    type Reply = PeerResponse;

    fn encode_message(message: &Infallible) -> Result<Bytes, CodecError> {
        match *message {}
    }

    fn decode_message(_: Bytes) -> Result<Infallible, CodecError> {
        Err(CodecError::new("the store has no one-way messages"))
    }

    fn encode_request(request: &PeerRequest) -> Result<Bytes, CodecError> {
        request.encode().map(Bytes::from).map_err(CodecError::new)
    }

    fn decode_request(payload: Bytes) -> Result<PeerRequest, CodecError> {
        postcard::from_bytes(&payload).map_err(CodecError::new)
    }

    fn encode_reply(reply: &PeerResponse) -> Result<Bytes, CodecError> {
        postcard::to_stdvec(reply).map(Bytes::from).map_err(CodecError::new)
    }

    fn decode_reply(payload: Bytes) -> Result<PeerResponse, CodecError> {
        PeerResponse::decode(&payload).map_err(CodecError::new)
    }
}
