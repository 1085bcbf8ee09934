//! The non-blocking system calls that the drivers share.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvAncillaryBuffer, RecvFlags, recv, recvmsg};
use socket2::SockRef;

use super::Token;
use crate::os::connecting;
use crate::os::link::SEND_NONBLOCKING;
use crate::proto::memory::{ReceiveMemory, SEND_MAX, SLICES_MAX, SendBatch};

/// The listen backlog, which the kernel may lower.
///
/// A connection flood fills the standard library's 128 slots between two iterations of a busy shard. A
/// replica that connects then waits a second or more for its SYN to be retransmitted. With 1024 that still
/// happened when a loaded machine did not schedule the shard. A full backlog of 4096 is accepted within half
/// a second.
const BACKLOG: i32 = 4096;

/// Sets `TCP_NODELAY` and a large backlog on a listener.
pub(super) fn prepare_listener(listener: &TcpListener) -> io::Result<()> {
    // Later connections inherit this option for their handshake. Those already in the backlog do not, so
    // `Socket::set_options` sets it on every link.
    SockRef::from(listener).set_tcp_nodelay(true)?;
    // Calling `listen` on a listening socket only changes its backlog.
    SockRef::from(listener).listen(BACKLOG)
}

/// Makes TCP urgent data (`MSG_OOB`) arrive as ordinary data. The protocol never sends any. Otherwise an
/// urgent byte makes the socket readable with nothing to read, and `io_uring` retries each receive endlessly.
#[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
pub(super) fn set_oob_inline(socket: &TcpStream) -> io::Result<()> {
    SockRef::from(socket).set_out_of_band_inline(true)
}

/// Accepts a connection with a single system call. During a flood, most are closed immediately afterwards.
#[cfg(target_os = "linux")]
pub(super) fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    use rustix::net::{SocketFlags, acceptfrom_with};
    let (socket, address) = acceptfrom_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?;
    // A peer that has already disconnected may have no address.
    let gone = || io::Error::from(io::ErrorKind::ConnectionAborted);
    let address = address.and_then(|address| SocketAddr::try_from(address).ok()).ok_or_else(gone)?;
    Ok((TcpStream::from(socket), address))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, address) = listener.accept()?;
    stream.set_nonblocking(true)?;
    Ok((stream, address))
}

/// Receives at most `at_most` bytes, with one system call.
pub(super) fn receive(socket: &TcpStream, memory: &mut ReceiveMemory, at_most: usize) -> io::Result<usize> {
    let [first, second] = memory.slices();
    let in_first = first.len().min(at_most);
    let in_second = second.len().min(at_most - in_first);
    let (first, second) = (&mut first[..in_first], &mut second[..in_second]);
    // A zero-length receive would look like end of stream.
    assert!(in_first + in_second > 0, "the receive buffer is empty");
    loop {
        let flags = RecvFlags::DONTWAIT;
        let received = if in_second == 0 {
            recv(socket, &mut *first, flags).map(|(received, _)| received)
        } else if in_first == 0 {
            recv(socket, &mut *second, flags).map(|(received, _)| received)
        } else {
            let mut slices = [IoSliceMut::new(first), IoSliceMut::new(second)];
            let mut control = RecvAncillaryBuffer::default();
            recvmsg(socket, &mut slices, &mut control, flags).map(|message| message.bytes)
        };
        match received {
            Err(rustix::io::Errno::INTR) => {}
            received => return Ok(received?),
        }
    }
}

/// Takes up to 32 of `sockets`, and appends to `arrived` those that have data, end of stream or an error. It
/// makes one system call and does not allocate.
pub(super) fn collect_readable<'a>(
    sockets: &mut impl Iterator<Item = (Token, &'a TcpStream)>,
    arrived: &mut Vec<Token>,
) {
    const BATCH: usize = 32;
    let batch: [Option<(Token, &TcpStream)>; BATCH] = std::array::from_fn(|_| sockets.next());
    let Some((_, first)) = batch[0] else { return };
    // Use `poll` rather than `MSG_PEEK`, which would consume a pending socket error.
    let mut polled =
        batch.map(|socket| PollFd::new(socket.map_or(first, |(_, socket)| socket), PollFlags::IN));
    let polled = &mut polled[..batch.iter().flatten().count()];
    // If the call fails, no socket is marked as readable.
    let _ = poll(polled, Some(&Timespec::default()));
    let found = batch.iter().flatten().zip(polled).filter(|(_, polled)| !polled.revents().is_empty());
    arrived.extend(found.map(|(&(token, _), _)| token));
}

/// Sends from the front of `batch` with one system call, which never blocks. On macOS, that requires a
/// non-blocking socket.
///
/// # Errors
///
/// Returns the socket's error, or `WouldBlock` if it has no room.
pub fn send(socket: &impl AsFd, batch: &SendBatch) -> io::Result<usize> {
    let socket = SockRef::from(socket);
    if let Some(only) = batch.only() {
        let only = &only[..only.len().min(SEND_MAX)];
        return retry_interrupted(|| socket.send_with_flags(only, SEND_NONBLOCKING));
    }
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = batch.slices(&mut slices, SEND_MAX);
    retry_interrupted(|| socket.send_vectored_with_flags(&slices[..count], SEND_NONBLOCKING))
}

fn retry_interrupted(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            sent => return sent,
        }
    }
}

/// Returns the result of a non-blocking connect, or `WouldBlock` while it is in progress.
pub(super) fn connected(socket: &TcpStream) -> io::Result<()> {
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    match socket.peer_addr() {
        Ok(_) => connecting::confirm(socket),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Err(io::ErrorKind::WouldBlock.into()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The loopback of macOS delivers on a thread of the kernel, which may run after the send has returned.
    fn wait_until_readable(socket: &TcpStream) {
        let deadline = Timespec { tv_sec: 120, tv_nsec: 0 };
        let wait = || poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&deadline));
        assert_eq!(rustix::io::retry_on_intr(wait), Ok(1));
    }

    #[test]
    fn receive_fills_both_buffers_in_order_up_to_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = accept(&listener).unwrap();
        let mut memory = ReceiveMemory::with_two_buffers(4, 100);
        assert_eq!(receive(&socket, &mut memory, 50).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let sent = send(&peer, &bytes::Bytes::from_static(b"0123456789").into()).unwrap();
        assert_eq!(sent, 10);
        wait_until_readable(&socket);
        assert_eq!(receive(&socket, &mut memory, 7).unwrap(), 7);
        assert_eq!(memory.received(7).collect::<Vec<_>>(), [&b"0123"[..], b"456"]);
        assert_eq!(receive(&socket, &mut memory, 2).unwrap(), 2);
        assert_eq!(memory.received(2).next(), Some(&b"78"[..]));
        drop(peer);
        assert_eq!(receive(&socket, &mut ReceiveMemory::with_len(9), 9).unwrap(), 1);
        wait_until_readable(&socket);
        assert_eq!(receive(&socket, &mut ReceiveMemory::with_len(9), 9).unwrap(), 0);
    }
}
