//! Socket and listener handles for the simulated network.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::time::Duration;

use replink_transport::codec::GatherWrite;
use replink_transport::driver::Socket;

use crate::internals::network::{EndId, HostId, Network, ProcessId};

/// One end of a simulated connection.
///
/// It is the socket type of a simulated node's [`Handle`](crate::Handle).
#[derive(Debug)]
pub struct SimSocket {
    network: Network,
    process: ProcessId,
    end: EndId,
    peer: SocketAddr,
}

/// A process's handle to a listening port.
#[derive(Debug)]
pub struct SimListener {
    network: Network,
    host: HostId,
    number: u64,
}

impl SimSocket {
    /// Wraps an end that the network has already counted as held by `process`.
    pub(crate) fn new(network: &Network, process: ProcessId, end: EndId, peer: SocketAddr) -> Self {
        Self { network: network.clone(), process, end, peer }
    }
}

/// Returns the network's name for the end that `socket` holds.
pub fn end_of(socket: &SimSocket) -> EndId {
    socket.end
}

/// Duplicates `socket` for another process, like passing a descriptor over a Unix socket.
pub fn share(socket: &SimSocket, process: ProcessId) -> SimSocket {
    socket.network.lock().share(socket.end, process);
    SimSocket { network: socket.network.clone(), process, ..*socket }
}

/// Returns a unique identifier of `socket`, like the kernel's socket cookie.
pub fn cookie(socket: &SimSocket) -> Vec<u8> {
    format!("{:?}", socket.end).into_bytes()
}

impl SimListener {
    /// Makes `process` listen at `host`.
    pub fn new(network: &Network, host: HostId, process: ProcessId) -> Self {
        let number = network.lock().listen(host, Some(process));
        Self { network: network.clone(), host, number }
    }

    /// Duplicates the listener at `host` for another process.
    pub fn share(network: &Network, host: HostId) -> Option<Self> {
        let number = network.lock().tcp.listeners.share(host)?;
        Some(Self { network: network.clone(), host, number })
    }

    /// Returns the listener's host and number.
    pub(crate) fn id(&self) -> (HostId, u64) {
        (self.host, self.number)
    }
}

impl GatherWrite for SimSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.network.lock().write_directly(self.end, slices)
    }
}

impl Socket for SimSocket {
    fn peer_address(&self) -> SocketAddr {
        self.peer
    }

    fn keep_alive(&self) {
        self.network.lock().keep_alive(self.end);
    }

    fn unacknowledged_for(&self) -> Option<Duration> {
        self.network.lock().unacknowledged_for(self.end)
    }

    fn unacknowledged_bytes(&self) -> u64 {
        self.network.lock().tcp.unacknowledged_bytes(self.end)
    }

    fn finish(&self) {
        let mut state = self.network.lock();
        if state.conditions.passes_half_close {
            state.finish(self.end);
        } else {
            state.close_after_data(self.end);
        }
    }

    fn shutdown(&self) {
        self.network.lock().shutdown(self.end);
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        if state.hooks.leaks_socket(self.end) {
            return;
        }
        state.drop_socket(self.end, self.process);
        state.tcp.remove_held(self.process);
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.network.lock().close_listener(self.host, self.number);
    }
}
