//! A connection on turmoil's network.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use replink_transport::codec::GatherWrite;
use replink_transport::driver::Socket;
use replink_transport::memory::{ReceiveMemory, SendBatch};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// The most bytes in one segment. Turmoil's flow control counts segments, so without a limit a peer that has
/// stopped reading would not push back.
const SEGMENT_MAX: usize = 64 * 1024;

/// A connection of a [`TurmoilDriver`](super::TurmoilDriver).
#[derive(Debug)]
pub struct TurmoilSocket {
    /// `None` after [`Socket::shutdown`].
    stream: Arc<Mutex<Option<TcpStream>>>,
    peer: SocketAddr,
    /// Wakes the driver.
    waker: Waker,
}

impl TurmoilSocket {
    pub(super) fn new(stream: TcpStream, peer: SocketAddr, waker: &Waker) -> Self {
        Self { stream: Arc::new(Mutex::new(Some(stream))), peer, waker: waker.clone() }
    }

    /// Returns another handle to the same connection.
    pub(super) fn duplicate(&self) -> Self {
        Self { stream: Arc::clone(&self.stream), peer: self.peer, waker: self.waker.clone() }
    }

    /// Waits until a receive would complete, and returns whether it would complete with data.
    pub(super) fn poll_readable(&self) -> Poll<bool> {
        let Some(stream) = &mut *self.lock() else { return Poll::Ready(false) };
        let peeked = stream.poll_peek(&mut self.context(), &mut ReadBuf::new(&mut [0]));
        peeked.map(|result| matches!(result, Ok(1..)))
    }

    /// Receives up to `at_most` bytes. Call this once [`TurmoilSocket::poll_readable`] is ready.
    pub(super) fn receive(&self, memory: &mut ReceiveMemory, at_most: usize) -> io::Result<usize> {
        let Some(stream) = &mut *self.lock() else { return Ok(0) };
        let mut received = 0;
        for slice in memory.slices() {
            let len = slice.len().min(at_most - received);
            let mut buffer = ReadBuf::new(&mut slice[..len]);
            while buffer.remaining() > 0 {
                let before = buffer.remaining();
                match Pin::new(&mut *stream).poll_read(&mut self.context(), &mut buffer) {
                    Poll::Ready(Ok(())) if buffer.remaining() < before => {
                        received += before - buffer.remaining();
                    }
                    Poll::Ready(Err(error)) if received == 0 => return Err(error),
                    // The next receive finds an error or the end of the stream again.
                    _ => return Ok(received),
                }
            }
        }
        Ok(received)
    }

    /// Sends the front of `batch` as one segment.
    pub(super) fn poll_send(&self, batch: &SendBatch) -> Poll<io::Result<usize>> {
        let Some(stream) = &mut *self.lock() else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let mut segment = Vec::new();
        for slice in batch.iter() {
            segment.extend_from_slice(&slice[..slice.len().min(SEGMENT_MAX - segment.len())]);
        }
        Pin::new(stream).poll_write(&mut self.context(), &segment)
    }

    fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    fn lock(&self) -> MutexGuard<'_, Option<TcpStream>> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GatherWrite for TurmoilSocket {
    /// Leaves every write to the shard. Turmoil sends from whichever host is running, and a test may use a
    /// node's handle on another host or between two steps.
    fn write_gathered(&self, _: &[IoSlice<'_>]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Socket for TurmoilSocket {
    fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    /// Does nothing, because turmoil has no TCP keepalive.
    fn keep_alive(&self) {}

    /// Returns `None`, because turmoil has no acknowledgements.
    fn unacknowledged_for(&self) -> Option<Duration> {
        None
    }

    fn finish(&self) {
        if let Some(stream) = &mut *self.lock() {
            // This completes at once. It fails only after a reset, which the next receive reports.
            let _ = Pin::new(stream).poll_shutdown(&mut self.context());
        }
    }

    fn shutdown(&self) {
        drop(self.lock().take());
        self.waker.wake_by_ref(); // Pending operations can now complete.
    }
}
