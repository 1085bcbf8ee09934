//! Opens the listening socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use crate::config::Address;

/// How long to retry a port that is in use. A killed process may hold it briefly, because the kernel tears
/// down its `io_uring` asynchronously.
const IN_USE_MAX: Duration = Duration::from_secs(2);

/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The listen backlog, the same as that of [`TcpListener::bind`].
const BACKLOG: i32 = 128;

/// Resolves the address to listen on. The error names the remedy, because a replica's own name often appears
/// in DNS only once it listens, as for a pod behind a headless service.
pub(super) fn resolve(listen: &Address) -> io::Result<Vec<SocketAddr>> {
    listen.to_socket_addrs().map(Iterator::collect).map_err(|error| {
        let port = listen.port();
        let hint = format!("to start before the name resolves, set cluster.listen = \"[::]:{port}\"");
        io::Error::new(error.kind(), format!("{error}; {hint}"))
    })
}

/// Binds the first usable one of `addresses`.
pub(super) fn bind(addresses: &[SocketAddr], replica: ReplicaId) -> io::Result<TcpListener> {
    let until = Instant::now() + IN_USE_MAX;
    let mut warned = false;
    loop {
        match bind_first(addresses) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                if !std::mem::replace(&mut warned, true) {
                    let seconds = IN_USE_MAX.as_secs();
                    tracing::warn!(%replica, ?addresses, "the port is in use; retrying for {seconds} seconds");
                }
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Tries each address once, but stops at one that is in use. Another process of this replica may hold it, and
/// binding a different address would let both run.
fn bind_first(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let mut failed = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match bind_one(*address, bind_dual_stack) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => failed = error,
            result => return result,
        }
    }
    Err(failed)
}

/// Binds one address. `[::]` means all addresses of both families, or of IPv4 if the kernel has no IPv6.
fn bind_one(
    address: SocketAddr,
    bind_dual_stack: impl FnOnce(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<TcpListener> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(address);
    }
    bind_dual_stack(address).or_else(|error| match error.raw_os_error() {
        Some(libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::EADDRNOTAVAIL) => {
            tracing::info!("IPv6 is unavailable ({error}); listening on IPv4 only");
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port()))
        }
        _ => Err(error),
    })
}

/// Like [`TcpListener::bind`], but accepts IPv4 connections whatever `net.ipv6.bindv6only` is set to.
fn bind_dual_stack(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use replink_harness::watchdog::with_watchdog;

    use super::*;

    #[test]
    fn the_ipv6_wildcard_falls_back_to_ipv4_only_without_ipv6() {
        let bind =
            |code| bind_one((Ipv6Addr::UNSPECIFIED, 0).into(), |_| Err(io::Error::from_raw_os_error(code)));
        assert_eq!(bind(libc::EAFNOSUPPORT).unwrap().local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        assert_eq!(bind(libc::EADDRINUSE).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_port_in_use_is_retried_for_a_limited_time() {
        with_watchdog(|| {
            let held = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = held.local_addr().unwrap();
            thread::scope(|scope| {
                let opening = scope.spawn(|| bind(&[address], ReplicaId(0)));
                thread::sleep(Duration::from_millis(200));
                drop(held);
                assert_eq!(opening.join().unwrap().unwrap().local_addr().unwrap(), address);
            });
            let _held = TcpListener::bind(address).unwrap();
            let began = Instant::now();
            assert_eq!(bind(&[address], ReplicaId(0)).unwrap_err().kind(), io::ErrorKind::AddrInUse);
            assert!(began.elapsed() >= IN_USE_MAX);
        });
    }

    #[test]
    fn a_port_in_use_is_not_bypassed_with_another_address() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = held.local_addr().unwrap();
        let foreign = SocketAddr::from(([192, 0, 2, 1], ours.port()));
        let other = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        assert_eq!(bind_first(&[ours, other]).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(bind_first(&[foreign, other]).unwrap().local_addr().unwrap().ip(), other.ip());
    }
}
