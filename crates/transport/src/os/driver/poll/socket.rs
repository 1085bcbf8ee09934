//! The poll driver's state for each registered socket.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use super::Watched;
use crate::os::driver::{Released, SHORT_RECEIVE_MAX, Token, system_calls};
use crate::os::link::Link;
use crate::proto::memory::{ReceiveMemory, SendBatch, SpareBlocks};

/// A registered socket.
pub(super) enum Registered {
    Listening(Listening),
    Connecting(Link),
    Connected(Connection),
}

/// The queues of sockets that are ready for their pending receive or accept. They may contain stale tokens.
#[derive(Default)]
pub(super) struct Ready {
    /// Listeners, and connections with a short receive pending.
    pub(super) short: VecDeque<Token>,
    /// Connections with a larger receive pending.
    pub(super) long: VecDeque<Token>,
}

impl Ready {
    pub(super) fn is_empty(&self) -> bool {
        self.short.is_empty() && self.long.is_empty()
    }
}

/// A listener. The driver has its own duplicate of the descriptor.
pub(super) struct Listening {
    pub(super) listener: Arc<TcpListener>,
    /// How many more connections may be accepted.
    pub(super) quota: usize,
    pub(super) readable: bool,
    pub(super) queued: bool,
}

/// A connection and its pending operations.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Connection {
    pub(super) socket: Arc<TcpStream>,
    pub(super) receiving: Option<Receive>,
    /// A batch that is waiting for the socket to become writable.
    pub(super) sending: Option<SendBatch>,
    /// Whether the socket may have data.
    pub(super) readable: bool,
    /// Whether the peer has shut down or the connection has failed. The poller reports this only once,
    /// possibly before the last bytes are read.
    pub(super) ended: bool,
    /// How many times spinning has found data here since the socket was last registered.
    pub(super) spin_hits: u32,
    /// Whether the socket is temporarily removed from the poller.
    pub(super) is_unwatched: bool,
    /// Whether the token is in a [`Ready`] queue.
    pub(super) queued: bool,
}

/// The arguments of a pending [`Driver::receive`](crate::driver::Driver::receive).
pub(super) struct Receive {
    pub(super) memory: Option<ReceiveMemory>,
    pub(super) at_most: usize,
}

impl Registered {
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        match self {
            Self::Listening(listening) => listening.listener.as_fd(),
            Self::Connecting(link) => link.stream().as_fd(),
            Self::Connected(connection) => connection.socket.as_fd(),
        }
    }

    /// Returns the handle to give to a poller.
    pub(super) fn watched(&self) -> Watched {
        match self {
            Self::Listening(listening) => Arc::<TcpListener>::clone(&listening.listener),
            Self::Connecting(link) => Arc::<TcpStream>::clone(link.socket()),
            Self::Connected(connection) => connection.watched(),
        }
    }

    /// Returns the stream if the socket is connected.
    pub(super) fn stream(&self) -> Option<&TcpStream> {
        match self {
            Self::Connected(connection) => Some(&connection.socket),
            Self::Listening(_) | Self::Connecting(_) => None,
        }
    }

    pub(super) fn connection(&mut self) -> Option<&mut Connection> {
        match self {
            Self::Connected(connection) => Some(connection),
            Self::Listening(_) | Self::Connecting(_) => None,
        }
    }
}

impl Listening {
    pub(super) fn new(listener: TcpListener) -> Self {
        Self { listener: Arc::new(listener), quota: 0, readable: false, queued: false }
    }

    /// Adds the listener to `ready` if it can accept a connection.
    pub(super) fn queue(&mut self, token: Token, ready: &mut Ready) {
        if self.readable && self.quota > 0 && !self.queued {
            self.queued = true;
            ready.short.push_back(token);
        }
    }

    /// Accepts a connection, or returns `None` if none is waiting.
    pub(super) fn accept(&mut self) -> Option<io::Result<(Link, SocketAddr)>> {
        match system_calls::accept(&self.listener) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                None
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => None,
            accepted => {
                self.quota -= 1;
                Some(accepted.map(|(stream, address)| (Link::accepted(stream, address), address)))
            }
        }
    }
}

impl Connection {
    pub(super) fn new(socket: &Arc<TcpStream>) -> Self {
        Self {
            socket: Arc::clone(socket),
            receiving: None,
            sending: None,
            readable: false,
            ended: false,
            spin_hits: 0,
            is_unwatched: false,
            queued: false,
        }
    }

    /// Returns the handle to give to a poller.
    pub(super) fn watched(&self) -> Watched {
        Arc::<TcpStream>::clone(&self.socket)
    }

    /// Adds the connection to `ready` if it is readable and has a receive pending.
    #[inline]
    pub(super) fn queue(&mut self, token: Token, ready: &mut Ready) {
        let Some(receive) = self.receiving.as_ref().filter(|_| self.readable && !self.queued) else { return };
        self.queued = true;
        if receive.at_most <= SHORT_RECEIVE_MAX {
            ready.short.push_back(token);
        } else {
            ready.long.push_back(token);
        }
    }

    /// Attempts the pending receive. Returns `None` if there is none, or if it would block and stays pending.
    pub(super) fn receive(&mut self, blocks: &mut SpareBlocks) -> Option<(ReceiveMemory, io::Result<usize>)> {
        let Receive { memory, at_most } = self.receiving.take()?;
        let is_own = memory.is_none();
        let mut memory = memory.unwrap_or_else(|| blocks.take());
        match system_calls::receive(&self.socket, &mut memory, at_most) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                let memory = if is_own {
                    blocks.put_memory(memory);
                    None
                } else {
                    Some(memory)
                };
                self.receiving = Some(Receive { memory, at_most });
                None
            }
            result => {
                let asked_for = at_most.min(memory.room());
                let is_drained = result.as_ref().is_ok_and(|&received| received < asked_for);
                // A short read drained the socket, and new data will raise a new event. An end of stream that
                // was already reported will not, so stay readable in that case.
                if is_drained && !self.ended {
                    self.readable = false;
                }
                Some((memory, result))
            }
        }
    }

    /// Attempts a send. Returns `None` if it would block, and keeps the batch until the socket is writable.
    pub(super) fn send(&mut self, batch: SendBatch) -> Option<(SendBatch, io::Result<usize>)> {
        match system_calls::send(&*self.socket, &batch) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.sending = Some(batch);
                None
            }
            result => Some((batch, result)),
        }
    }

    /// Returns the buffers of the pending operations, none of which has transferred any bytes.
    pub(super) fn release(self) -> Released {
        let received = self.receiving.and_then(|receive| receive.memory).map(|memory| (memory, 0));
        Released { received, sent: self.sending.map(|batch| (batch, Ok(0))) }
    }
}
