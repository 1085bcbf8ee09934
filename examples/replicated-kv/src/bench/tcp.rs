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

use crate::peers::{Answer, Ask, Question, Unanswered, answer_engine};
use crate::types::Raft;

/// The maximum size of a frame's body.
const FRAME_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The size of the read buffer and the target size of a write batch.
const BUFFER_BYTES: usize = 128 * 1024;

/// The RPC client for all other replicas, over TCP.
#[derive(Clone)]
pub(super) struct TcpPeers {
    addresses: Arc<BTreeMap<u64, SocketAddr>>,
    connections: Arc<Mutex<HashMap<u64, mpsc::UnboundedSender<Asking>>>>,
}

/// An encoded request and the channel for its response.
type Asking = (Vec<u8>, oneshot::Sender<Vec<u8>>);

impl TcpPeers {
    pub(super) fn new(addresses: BTreeMap<u64, SocketAddr>) -> Self {
        Self { addresses: Arc::new(addresses), connections: Arc::default() }
    }

    /// Returns the connection to `peer`, reconnecting if the last one has closed.
    fn connection(&self, peer: u64) -> Option<mpsc::UnboundedSender<Asking>> {
        let address = *self.addresses.get(&peer)?;
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = connections.get(&peer).filter(|connection| !connection.is_closed()) {
            return Some(connection.clone());
        }
        let (asks, asked) = mpsc::unbounded_channel();
        connections.insert(peer, asks.clone());
        tokio::spawn(async move {
            if let Err(error) = converse(address, asked).await {
                tracing::debug!("connection to {address}: {error}");
            }
        });
        Some(asks)
    }
}

impl Ask for TcpPeers {
    async fn ask(
        &self,
        peer: u64,
        _lane: u16,
        question: &Question,
        patience: Duration,
    ) -> Result<Answer, Unanswered> {
        let body = postcard::to_stdvec(question).map_err(|_| Unanswered::NotSent)?;
        let (answers, answer) = oneshot::channel();
        let connection = self.connection(peer).ok_or(Unanswered::NotSent)?;
        connection.send((body, answers)).map_err(|_| Unanswered::NotSent)?;
        match timeout(patience, answer).await {
            Ok(Ok(body)) => postcard::from_bytes(&body).map_err(|_| Unanswered::Unreadable),
            Ok(Err(_)) | Err(_) => Err(Unanswered::Lost),
        }
    }
}

type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<Vec<u8>>>>>;

/// Connects to `address` and runs the client side until the connection closes.
async fn converse(address: SocketAddr, asked: mpsc::UnboundedReceiver<Asking>) -> io::Result<()> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (read, write) = stream.into_split();
    let waiting = Waiting::default();
    let (frames, to_write) = mpsc::unbounded_channel();
    let asking = number(asked, frames, Arc::clone(&waiting));
    tokio::select! {
        result = read_answers(read, waiting) => result,
        result = write_frames(write, to_write) => result,
        () = asking => Ok(()),
    }
}

/// Assigns each request an ID and registers its response channel.
async fn number(
    mut asked: mpsc::UnboundedReceiver<Asking>,
    frames: mpsc::UnboundedSender<(u64, Vec<u8>)>,
    waiting: Waiting,
) {
    let mut next = 0;
    while let Some((body, answers)) = asked.recv().await {
        waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(next, answers);
        if frames.send((next, body)).is_err() {
            return;
        }
        next += 1;
    }
}

async fn read_answers(read: OwnedReadHalf, waiting: Waiting) -> io::Result<()> {
    let mut read = BufReader::with_capacity(BUFFER_BYTES, read);
    loop {
        let (number, body) = read_frame(&mut read).await?;
        let waits = waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&number);
        if let Some(answers) = waits {
            let _ = answers.send(body);
        }
    }
}

async fn read_frame(read: &mut BufReader<OwnedReadHalf>) -> io::Result<(u64, Vec<u8>)> {
    let length = read.read_u32_le().await?;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame is too long"));
    }
    let number = read.read_u64_le().await?;
    let mut body = vec![0; length as usize];
    read.read_exact(&mut body).await?;
    Ok((number, body))
}

async fn write_frames(
    mut write: OwnedWriteHalf,
    mut frames: mpsc::UnboundedReceiver<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while let Some(first) = frames.recv().await {
        let mut next = Some(first);
        while let Some((number, body)) = next {
            let length = u32::try_from(body.len()).map_err(io::Error::other)?;
            buffer.extend_from_slice(&length.to_le_bytes());
            buffer.extend_from_slice(&number.to_le_bytes());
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
            let (answers, to_write) = mpsc::unbounded_channel();
            tokio::select! {
                result = answer_all(read, raft, answers) => result,
                result = write_frames(write, to_write) => result,
            }
        });
    }
}

async fn answer_all(
    read: OwnedReadHalf,
    raft: Raft,
    answers: mpsc::UnboundedSender<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut read = BufReader::with_capacity(BUFFER_BYTES, read);
    loop {
        let (number, body) = read_frame(&mut read).await?;
        let question: Question = postcard::from_bytes(&body).map_err(io::Error::other)?;
        let (raft, answers) = (raft.clone(), answers.clone());
        tokio::spawn(async move {
            let answer = answer_engine(&raft, question).await;
            if let Ok(body) = postcard::to_stdvec(&answer) {
                let _ = answers.send((number, body));
            }
        });
    }
}
