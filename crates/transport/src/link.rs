use std::fmt;
use std::io::{self, IoSlice, IoSliceMut, Read};
#[cfg(any(feature = "node", feature = "blocking"))]
use std::net::IpAddr;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::GatherWrite;
#[cfg(any(feature = "node", feature = "blocking"))]
use crate::connecting;

/// A connected TCP socket between two replicas: plain, and dup-able.
///
/// A `Link` alone carries no frames. It goes into a handshake, comes back as
/// [`Authenticated<Link>`](replink_handshake::Authenticated), and only that opens into the
/// codecs that read and write frames.
pub struct Link {
    /// Shared with the operations that a driver has under way on it.
    stream: Arc<TcpStream>,
    peer_address: SocketAddr,
    /// Whether reads and writes return at once, whatever the mode of the socket: a node's do.
    dont_wait: bool,
}

impl Link {
    /// Takes a connected stream over and sets it up for small frames (no Nagle delay).
    ///
    /// # Errors
    ///
    /// What the socket says; for instance that the peer is gone already.
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        let peer_address = stream.peer_addr()?;
        Self::connected(stream, peer_address)
    }

    /// As [`Link::new`], with a stream that is known to lead to `peer_address`.
    pub(crate) fn connected(stream: TcpStream, peer_address: SocketAddr) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream: Arc::new(stream), peer_address, dont_wait: false })
    }

    /// A second handle to the same socket (`dup`, close-on-exec).
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { stream: Arc::new(self.stream.try_clone()?), ..*self })
    }

    /// Has the system ask the peer's machine whether it is there while nothing is sent (TCP keepalive), and end
    /// the connection within 19 seconds where it is not. Of a machine that vanishes while something is on its way
    /// [`Link::unacknowledged_for`] knows.
    ///
    /// # Errors
    ///
    /// What the socket says.
    pub fn keep_alive(&self) -> io::Result<()> {
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(10))
            .with_interval(Duration::from_secs(3))
            .with_retries(3);
        SockRef::from(&*self.stream).set_tcp_keepalive(&keepalive)
    }

    /// For how long the peer's machine has owed an answer to what was sent. `None` where it owes none, or the
    /// system can't say (only Linux does). A peer that reads slowly, or not at all, owes none: its machine
    /// answers that its window is shut. So this is no `TCP_USER_TIMEOUT`, which ends such a connection.
    pub fn unacknowledged_for(&self) -> Option<Duration> {
        crate::sys::unacknowledged_for(&self.stream)
    }

    /// Where the peer is.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// The underlying stream, for options that this type has no name for.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Ends both directions, for every handle to this socket. Already ended is fine.
    pub fn shutdown(&self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    pub(crate) fn send_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        SockRef::from(&*self.stream).send_vectored_with_flags(slices, NO_SIGNAL | self.wait_flag())
    }

    /// One read into the places that [`Inbound::room`](crate::Inbound::room) gives, the first one first. Returns
    /// the bytes received, to be told to [`Inbound::received`](crate::Inbound::received); 0 is the end of the
    /// stream.
    ///
    /// # Errors
    ///
    /// What the socket says; [`io::ErrorKind::Interrupted`] as well, so that signals put no timeout off. With
    /// [`io::ErrorKind::ResourceBusy`], this end's mistake: there is no room, for frames that have come wait to
    /// be taken.
    pub fn receive(&self, [first, second]: [&mut [u8]; 2]) -> io::Result<usize> {
        let mut places = [IoSliceMut::new(first), IoSliceMut::new(second)];
        if places.iter().all(|place| place.is_empty()) {
            // A read without room gives 0, which would pass for the end of the stream.
            return Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "frames received before wait to be taken",
            ));
        }
        (&*self.stream).read_vectored(&mut places)
    }

    pub(crate) fn wait_flag(&self) -> libc::c_int {
        if self.dont_wait { libc::MSG_DONTWAIT } else { 0 }
    }
}

/// What a thread of its own does.
#[cfg(feature = "blocking")]
impl Link {
    /// Connects from `source`, within `timeout`.
    pub(crate) fn connect(
        address: SocketAddr,
        source: Option<IpAddr>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let stream = connecting::socket(address, source)?;
        SockRef::from(&stream).connect_timeout(&address.into(), timeout)?;
        connecting::confirm(&stream)?;
        Self::connected(stream, address)
    }

    /// The same, whose reads and writes wait: a node's do not, and those of a runtime's sockets don't either.
    pub(crate) fn waiting(self) -> io::Result<Self> {
        self.stream.set_nonblocking(false)?;
        Ok(Self { dont_wait: false, ..self })
    }

    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self.stream).read(buffer)
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        io::Write::write(&mut &*self.stream, bytes)
    }

    /// Writes what there is room for, and does not wait for more.
    pub(crate) fn write_at_once(&self, bytes: &[u8]) -> io::Result<usize> {
        SockRef::from(&*self.stream).send_with_flags(bytes, NO_SIGNAL | libc::MSG_DONTWAIT)
    }
}

/// What a driver does.
#[cfg(feature = "node")]
impl Link {
    /// Takes a connection over that was accepted from `peer_address`, and is set up already. It
    /// does not block.
    pub(crate) fn accepted(stream: TcpStream, peer_address: SocketAddr) -> Self {
        Self { stream: Arc::new(stream), peer_address, dont_wait: true }
    }

    /// Begins to connect from `source`, without blocking then or later.
    pub(crate) fn begin_connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Self> {
        let socket = connecting::socket(address, source)?;
        socket.set_nonblocking(true)?;
        match SockRef::from(&socket).connect(&address.into()) {
            Ok(()) => {}
            Err(error) if is_under_way(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(Self::accepted(socket, address))
    }

    /// A socket that has yet to connect to `address`, which is somebody else's to do.
    #[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
    pub(crate) fn unconnected(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Self> {
        Ok(Self::accepted(connecting::socket(address, source)?, address))
    }

    /// What an operation under way holds, so that the descriptor stays this socket's.
    pub(crate) fn socket(&self) -> &Arc<TcpStream> {
        &self.stream
    }

    /// The same, whose reads and writes return at once.
    #[cfg(all(feature = "hand-off", target_os = "linux"))]
    pub(crate) fn without_waiting(self) -> Self {
        Self { dont_wait: true, ..self }
    }
}

/// A connection that is being made is no failure.
#[cfg(feature = "node")]
fn is_under_way(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EINPROGRESS) || error.kind() == io::ErrorKind::WouldBlock
}

/// A peer that is gone is an error and no signal: SIGPIPE would end a process that has its default
/// action back, as commands often do. The standard library's gathered write has no such flag.
#[cfg(not(target_vendor = "apple"))]
const NO_SIGNAL: libc::c_int = libc::MSG_NOSIGNAL;
/// There the standard library sets the option `SO_NOSIGPIPE` on every socket.
#[cfg(target_vendor = "apple")]
const NO_SIGNAL: libc::c_int = 0;

/// Flags of a send that does not wait.
#[cfg(feature = "node")]
pub(crate) const SEND_AT_ONCE: libc::c_int = NO_SIGNAL | libc::MSG_DONTWAIT;

impl GatherWrite for Link {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.send_gathered(slices)
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl AsRawFd for Link {
    fn as_raw_fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.peer_address)
    }
}
