//! RPCs between replicas, sent as request and reply frames on replink's links.

mod handler;
mod message;
mod network;
mod shard_task;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_requests::{Commands, Requests, Route, Terms};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::Handle;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

pub(crate) use self::handler::{RequestHandler, handle_raft_request};
pub(crate) use self::message::{Operation, OperationError, OperationOutput, PeerRequest, PeerResponse};
pub(crate) use self::network::{Network, Rpc};
pub(crate) use self::shard_task::{Mode, run_shard};

/// The frame commands that mark this store's requests and replies.
const COMMANDS: Commands = Commands::new(Command::REQUEST, Command::REPLY);

/// The lane for small, latency-sensitive messages: everything except snapshots.
pub(crate) const LANE_SMALL: u16 = 0;
/// The lane for snapshots, if it is configured, so that they do not delay votes and heartbeats.
const LANE_SNAPSHOTS: u16 = 1;

/// The maximum number of outstanding requests.
const PENDING_MAX: usize = 16 * 1024;

/// The RPC client for all other replicas. Clones share their state.
#[derive(Clone)]
pub(crate) struct Peers {
    handle: Handle,
    table: Arc<Mutex<Table>>,
}

type Table = Requests<oneshot::Sender<Result<PeerResponse, CallError>>>;

/// Why an RPC got no response.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallError {
    /// The request was not sent.
    #[error("no link to the peer, or its send queue is full")]
    NotSent,
    /// The request was not sent, because only a leader may send it and this replica has since voted for
    /// another.
    #[error("this replica is no longer the leader")]
    Deposed,
    /// The request was sent, and then the link went down or the request timed out.
    #[error("the link went down or the request timed out")]
    Lost,
    /// The response could not be decoded, or has the wrong type.
    #[error("the response is malformed")]
    Malformed,
}

impl Peers {
    pub(crate) fn new(handle: Handle) -> io::Result<Self> {
        let incarnation = replink_transport::incarnation().map_err(io::Error::other)?;
        let table = Requests::new(COMMANDS, handle.cluster(), incarnation, PENDING_MAX);
        Ok(Self { handle, table: Arc::new(Mutex::new(table)) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    fn send(
        &self,
        peer: u64,
        lane: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Result<PeerResponse, CallError>>, CallError> {
        let peer = u8::try_from(peer).map(ReplicaId).map_err(|_| CallError::NotSent)?;
        let sender = self.handle.sender(peer, lane).ok_or(CallError::NotSent)?;
        let route = Route::new(sender.link(), peer, lane);
        let (respond, response) = oneshot::channel();
        let mut header = GenericHeader::new(self.handle.cluster(), COMMANDS.request(), body.len());
        let request = self.table().start(route, &mut header, Terms::until(deadline), respond);
        let request = request.map_err(|_| CallError::NotSent)?;
        // Send immediately instead of batching, because the caller is waiting for the response.
        if sender.send(&header, body).is_err() {
            self.table().cancel(request);
            return Err(CallError::NotSent);
        }
        Ok(response)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rpc for Peers {
    async fn call(
        &self,
        peer: u64,
        lane: u16,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, CallError> {
        let body = postcard::to_stdvec(request).map_err(|_| CallError::NotSent)?;
        let deadline = Instant::now() + time_limit;
        let response = self.send(peer, lane, body.into(), deadline)?;
        match timeout_at(deadline.into(), response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Err(CallError::Lost),
        }
    }

    fn snapshot_lane(&self, peer: u64) -> u16 {
        let peer = u8::try_from(peer).map(ReplicaId);
        let has_lane = peer.is_ok_and(|peer| self.handle.link(peer, LANE_SNAPSHOTS).is_some());
        if has_lane { LANE_SNAPSHOTS } else { LANE_SMALL }
    }
}
