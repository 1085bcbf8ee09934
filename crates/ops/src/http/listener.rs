//! Parses the metrics address and binds the port.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};

use replink_transport::config::Address;
use socket2::{Domain, Socket, Type};
use thiserror::Error;

/// The length of the accept queue.
const BACKLOG: i32 = 1024;

/// The error of [`parse_listen_address`].
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("must be HOST:PORT or :PORT, such as 127.0.0.1:9400, [::1]:9400, localhost:9400 or :9400")]
#[non_exhaustive]
pub struct InvalidListenAddress;

/// Parses the value of an option such as `--metrics`: `HOST:PORT`, or `:PORT` or `*:PORT` for all interfaces.
///
/// # Errors
///
/// Fails if `text` has none of these forms.
pub fn parse_listen_address(text: &str) -> Result<Address, InvalidListenAddress> {
    match text.strip_prefix(':').or_else(|| text.strip_prefix("*:")) {
        Some(port) => format!("[::]:{port}").parse(),
        None => text.parse(),
    }
    .map_err(|_| InvalidListenAddress)
}

/// Listens on `address`.
///
/// `[::]` accepts both IPv4 and IPv6, and falls back to `0.0.0.0` on a host without IPv6. For a host name,
/// the first address that this host has is used. IPv4 comes first, as in the Prometheus exporters, so that
/// `localhost` is reachable at the default address of `replink status`.
pub(super) fn bind(address: impl ToSocketAddrs) -> io::Result<TcpListener> {
    let mut candidates: Vec<_> = address.to_socket_addrs()?.collect();
    candidates.sort_by_key(SocketAddr::is_ipv6);
    if let Some(address) =
        candidates.iter().find(|address| address.is_ipv6() && address.ip().is_unspecified())
    {
        candidates.push((Ipv4Addr::UNSPECIFIED, address.port()).into());
    }
    let mut result = Err(ErrorKind::AddrNotAvailable.into());
    for candidate in candidates {
        result = bind_one(candidate);
        // A port that is taken is an error. With another address, scrapers would reach the wrong process.
        if !result.as_ref().is_err_and(|error| error.kind() != ErrorKind::AddrInUse) {
            break;
        }
    }
    result
}

fn bind_one(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // The default depends on the system, and on Linux on `net.ipv6.bindv6only`.
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
