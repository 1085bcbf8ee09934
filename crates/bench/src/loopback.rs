//! Loopback sockets with the same options that links use.

use std::io;
use std::mem::DropGuard;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// How long a socket call may block before the measurement fails.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(10);

/// Binds a listener to an ephemeral loopback port.
///
/// # Errors
///
/// Returns the error from `bind`.
pub(crate) fn listener() -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
}

/// Configures a socket like a link's, with `TCP_NODELAY` and the default buffer sizes. Also sets the read and
/// write timeouts to [`STALL_MAX`].
///
/// # Errors
///
/// Returns the error from `setsockopt`.
pub(crate) fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(STALL_MAX))?;
    stream.set_write_timeout(Some(STALL_MAX))
}

/// Opens a loopback connection and returns both ends, configured by [`set_up`].
///
/// # Errors
///
/// Returns the error from the system call that failed.
pub(crate) fn connected_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = listener()?;
    let ours = TcpStream::connect(listener.local_addr()?)?;
    let (theirs, _) = listener.accept()?;
    set_up(&ours)?;
    set_up(&theirs)?;
    Ok((ours, theirs))
}

/// Returns a guard that connects to `address` when dropped, to wake a thread blocked in `accept`.
///
/// The dialer holds it, so the acceptor wakes even if the dialer fails.
pub(crate) fn wake_acceptor_on_drop(address: SocketAddr) -> impl Sized {
    DropGuard::new(address, |address| drop(TcpStream::connect(address)))
}
