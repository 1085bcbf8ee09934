//! The benchmark's plain TCP transport, written as a typical tokio server would be.
//!
//! A frame is a length, a request ID and the body. Frames queued during one write are batched into the next.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::peers::{CallError, PeerRequest, PeerResponse, Rpc, handle_raft_request};
use crate::types::Raft;

/// The maximum size of a frame's body.
const FRAME_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The size of the read buffer and the target size of a write batch.
const BUFFER_BYTES: usize = 128 * 1024;

/// The RPC client for all other replicas, over TCP.
#[derive(Clone)]
pub(super) struct TcpPeers {
    addresses: Arc<BTreeMap<u64, SocketAddr>>,
    connections: Arc<Mutex<HashMap<u64, mpsc::UnboundedSender<PendingCall>>>>,
}

/// An encoded request and the channel for its response.
type PendingCall = (Vec<u8>, oneshot::Sender<Vec<u8>>);

impl TcpPeers {
    pub(super) fn new(addresses: BTreeMap<u64, SocketAddr>) -> Self {
        Self { addresses: Arc::new(addresses), connections: Arc::default() }
    }

    /// Returns the connection to `peer`, reconnecting if the last one has closed.
    fn connection(&self, peer: u64) -> Option<mpsc::UnboundedSender<PendingCall>> {
        let address = *self.addresses.get(&peer)?;
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = connections.get(&peer).filter(|connection| !connection.is_closed()) {
            return Some(connection.clone());
        }
        let (sender, calls) = mpsc::unbounded_channel();
        connections.insert(peer, sender.clone());
        tokio::spawn(async move {
            if let Err(error) = run_client(address, calls).await {
                tracing::debug!("connection to {address}: {error}");
            }
        });
        Some(sender)
    }
}

impl Rpc for TcpPeers {
    async fn call(
        &self,
        peer: u64,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, CallError> {
        let body = request.encode().map_err(|_| CallError::NotSent)?;
        let (responses, response) = oneshot::channel();
        let connection = self.connection(peer).ok_or(CallError::NotSent)?;
        connection.send((body, responses)).map_err(|_| CallError::NotSent)?;
        match timeout(time_limit, response).await {
            Ok(Ok(body)) => postcard::from_bytes(&body).map_err(|_| CallError::Malformed),
            Ok(Err(_)) | Err(_) => Err(CallError::Lost),
        }
    }
}

type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<Vec<u8>>>>>;

/// Connects to `address` and runs the client side until the connection closes.
async fn run_client(address: SocketAddr, calls: mpsc::UnboundedReceiver<PendingCall>) -> io::Result<()> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (read, write) = stream.into_split();
    let waiting = Waiting::default();
    let (frames, to_write) = mpsc::unbounded_channel();
    let numbering = assign_ids(calls, frames, Arc::clone(&waiting));
    tokio::select! {
        result = read_responses(read, waiting) => result,
        result = write_frames(write, to_write) => result,
        () = numbering => Ok(()),
    }
}

/// Assigns each request an ID and registers its response channel.
async fn assign_ids(
    mut calls: mpsc::UnboundedReceiver<PendingCall>,
    frames: mpsc::UnboundedSender<(u64, Vec<u8>)>,
    waiting: Waiting,
) {
    let mut next = 0;
    while let Some((body, responses)) = calls.recv().await {
        waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(next, responses);
        if frames.send((next, body)).is_err() {
            return;
        }
        next += 1;
    }
}

async fn read_responses(read: OwnedReadHalf, waiting: Waiting) -> io::Result<()> {
    let mut read = BufReader::with_capacity(BUFFER_BYTES, read);
    loop {
        let (id, body) = read_frame(&mut read).await?;
        let waiter = waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        if let Some(responses) = waiter {
            let _ = responses.send(body);
        }
    }
}

async fn read_frame(read: &mut BufReader<OwnedReadHalf>) -> io::Result<(u64, Vec<u8>)> {
    let length = read.read_u32_le().await?;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame is too long"));
    }
    let id = read.read_u64_le().await?;
    let mut body = vec![0; length as usize];
    read.read_exact(&mut body).await?;
    Ok((id, body))
}

async fn write_frames(
    mut write: OwnedWriteHalf,
    mut frames: mpsc::UnboundedReceiver<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while let Some(first) = frames.recv().await {
        let mut next = Some(first);
        while let Some((id, body)) = next {
            let length = u32::try_from(body.len()).map_err(io::Error::other)?;
            buffer.extend_from_slice(&length.to_le_bytes());
            buffer.extend_from_slice(&id.to_le_bytes());
            buffer.extend_from_slice(&body);
            next = if buffer.len() < BUFFER_BYTES { frames.try_recv().ok() } else { None };
        }
        write.write_all(&buffer).await?;
        buffer.clear();
    }
    Ok(())
}

/// Serves Raft RPCs until the runtime shuts down.
pub(super) async fn serve(listener: TcpListener, raft: Raft) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let raft = raft.clone();
        tokio::spawn(async move {
            let (read, write) = stream.into_split();
            let (responses, to_write) = mpsc::unbounded_channel();
            tokio::select! {
                result = handle_requests(read, raft, responses) => result,
                result = write_frames(write, to_write) => result,
            }
        });
    }
}

async fn handle_requests(
    read: OwnedReadHalf,
    raft: Raft,
    responses: mpsc::UnboundedSender<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut read = BufReader::with_capacity(BUFFER_BYTES, read);
    loop {
        let (id, body) = read_frame(&mut read).await?;
        let request: PeerRequest = postcard::from_bytes(&body).map_err(io::Error::other)?;
        let (raft, responses) = (raft.clone(), responses.clone());
        tokio::spawn(async move {
            let response = handle_raft_request(&raft, request).await;
            if let Ok(body) = postcard::to_stdvec(&response) {
                let _ = responses.send((id, body));
            }
        });
    }
}
