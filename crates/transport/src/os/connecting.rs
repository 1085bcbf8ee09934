//! Creates sockets for dialing a peer, for use with any runtime.
//!
//! Create the socket with [`socket`], connect it with your runtime, and then call [`confirm`] to rule out a
//! TCP self-connection. Nodes and the blocking driver follow the same steps. Before they connect, they also
//! [apply](crate::SocketOptions::apply) the endpoint's socket options.
//!
//! ```
//! use std::net::TcpListener;
//!
//! use replink_transport::connecting;
//!
//! # fn main() -> std::io::Result<()> {
//! # let peer = TcpListener::bind("127.0.0.1:0")?;
//! # let address = peer.local_addr()?;
//! let stream = connecting::socket(address, None)?;
//! socket2::SockRef::from(&stream).connect(&address.into())?;
//! connecting::confirm(&stream)?;
//! # Ok(())
//! # }
//! ```

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};

/// Creates an unconnected, blocking socket for dialing `address`, with `TCP_NODELAY` set. If a
/// [`source`](crate::Endpoint::source) is given, the socket is bound to it on an ephemeral port. Otherwise,
/// on Linux, it prefers a stable IPv6 address to a temporary one.
///
/// Until [`confirm`] succeeds, closing the socket resets the connection and discards unsent data.
///
/// # Errors
///
/// Fails if a system call fails, or if `source` and `address` belong to different address families.
pub fn socket(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    // With a zero linger time, closing skips TIME_WAIT, in which a self-connected socket would occupy the
    // peer's port for a minute. Set it now, because the attempt may be abandoned, or the process may die,
    // before `confirm` runs.
    socket.set_linger(Some(Duration::ZERO))?;
    if let Some(source) = source {
        socket.bind(&bind_address(source, address)?.into()).map_err(|error| {
            let problem =
                format!("cluster.source is {source}, but this host cannot bind to that address: {error}");
            io::Error::new(error.kind(), problem)
        })?;
    } else if address.is_ipv6() {
        // A temporary address is in no peer's `allow`, and the link would end when that address expires.
        crate::sys::prefer_stable_source(&socket);
    }
    Ok(socket.into())
}

/// Checks that a [`socket`] is not connected to itself, and restores its normal close behaviour.
///
/// # Errors
///
/// Returns [`io::ErrorKind::ConnectionRefused`] for a self-connection. TCP creates one when a socket dials an
/// unused port on its own host and is assigned that same port as its source. Other errors come from the
/// socket.
pub fn confirm(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if let (Some(own), Some(peer)) = (socket.local_addr()?.as_socket(), socket.peer_addr()?.as_socket())
        && is_self_connection(own, peer)
    {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    socket.set_linger(None)
}

fn is_self_connection(own: SocketAddr, peer: SocketAddr) -> bool {
    own.port() == peer.port() && own.ip() == peer.ip()
}

/// Returns the local address to bind in order to dial `address` from `source`.
fn bind_address(source: IpAddr, address: SocketAddr) -> io::Result<SocketAddr> {
    match (source, address) {
        (IpAddr::V4(_), SocketAddr::V4(_)) => Ok(SocketAddr::new(source, 0)),
        // A socket that dials an IPv4-mapped IPv6 address needs an IPv4-mapped source too.
        (IpAddr::V4(source), SocketAddr::V6(address)) if address.ip().to_ipv4_mapped().is_some() => {
            Ok(SocketAddr::new(source.to_ipv6_mapped().into(), 0))
        }
        // A link-local source needs a scope ID. Use the interface through which the peer is reached.
        (IpAddr::V6(source), SocketAddr::V6(address)) => {
            let scope = if source.is_unicast_link_local() { address.scope_id() } else { 0 };
            Ok(SocketAddrV6::new(source, 0, 0, scope).into())
        }
        _ => Err(io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("cluster.source is {source}, which is not of the same family as the peer's address"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn self_connection_requires_equal_address_and_port() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let own = address("127.0.0.1:7101");
        assert!(is_self_connection(own, own));
        assert!(!is_self_connection(own, address("127.0.0.1:7102")));
        assert!(!is_self_connection(own, address("127.0.0.2:7101")));
        assert!(is_self_connection(address("[::1]:7101"), address("[::1]:7101")));
    }

    /// Forces a self-connection by connecting the socket to the address that it is bound to.
    #[test]
    #[cfg_attr(target_vendor = "apple", ignore = "the kernel itself refuses a self-connection")]
    fn self_connection_is_refused_and_frees_its_port() {
        let host = IpAddr::from([127, 0, 0, 1]);
        let stream = socket(SocketAddr::new(host, 1), Some(host)).unwrap();
        let own = stream.local_addr().unwrap().into();
        SockRef::from(&stream).connect(&own).unwrap();
        assert_eq!(confirm(&stream).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(SockRef::from(&stream).linger().unwrap(), Some(Duration::ZERO));
        drop(stream);
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listener.bind(&own).expect("the port should be free without SO_REUSEADDR");
    }

    /// Resetting a confirmed connection would discard unsent data, such as a goodbye.
    #[test]
    fn only_unconfirmed_sockets_are_reset_on_close() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        for (is_confirmed, end) in [(true, Ok(0)), (false, Err(io::ErrorKind::ConnectionReset))] {
            let stream = socket(address, None).unwrap();
            SockRef::from(&stream).connect(&address.into()).unwrap();
            let (mut peer, _) = listener.accept().unwrap();
            peer.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            if is_confirmed {
                confirm(&stream).unwrap();
            }
            drop(stream);
            assert_eq!(peer.read(&mut [0]).map_err(|error| error.kind()), end);
        }
    }
}
