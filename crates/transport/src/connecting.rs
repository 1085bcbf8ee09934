//! The socket that a peer is dialed with, in whichever runtime: [`socket`] makes it, the runtime connects it, and [`confirm`]
//! looks whom it has met. Nodes and the blocking driver do the same.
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

/// A socket that has yet to connect to `address`, from [`source`](crate::Endpoint::source) and any port of it that is free.
/// It blocks, and small frames don't wait for each other on it (no Nagle delay).
///
/// Until it is [confirmed](confirm), closing it resets its connection, and what was not sent yet is lost.
///
/// # Errors
///
/// What the system says; also where `address` is of another family than `source`.
pub fn socket(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    // Else one that has met itself would keep the peer's port for a minute (TIME_WAIT). From the start, for an attempt can be
    // given up, and its process can die, before anybody has looked.
    socket.set_linger(Some(Duration::ZERO))?;
    if let Some(source) = source {
        socket.bind(&bound_to(source, address)?.into()).map_err(|error| {
            let problem = format!("cluster.source is {source}, and nobody can dial from that here: {error}");
            io::Error::new(error.kind(), problem)
        })?;
    }
    Ok(socket.into())
}

/// Makes sure that a [`socket`] has connected to somebody else. From here on it is closed as any other is.
///
/// # Errors
///
/// [`io::ErrorKind::ConnectionRefused`] for one that is connected to itself. TCP allows that: who dials a port of his own host
/// that nobody listens on, may be given that very port to dial from. Otherwise what the socket says.
pub fn confirm(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if let (Some(own), Some(peer)) = (socket.local_addr()?.as_socket(), socket.peer_addr()?.as_socket())
        && is_own_end(own, peer)
    {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    socket.set_linger(None)
}

fn is_own_end(own: SocketAddr, peer: SocketAddr) -> bool {
    own.port() == peer.port() && own.ip() == peer.ip()
}

/// Where a socket to `address` is bound whose own address is `source`.
fn bound_to(source: IpAddr, address: SocketAddr) -> io::Result<SocketAddr> {
    match (source, address) {
        (IpAddr::V4(_), SocketAddr::V4(_)) => Ok(SocketAddr::new(source, 0)),
        // A socket to an IPv4 address in the clothes of IPv6 wants its own address in them too.
        (IpAddr::V4(source), SocketAddr::V6(address)) if address.ip().to_ipv4_mapped().is_some() => {
            Ok(SocketAddr::new(source.to_ipv6_mapped().into(), 0))
        }
        // An address within a link belongs to an interface: to the one that the peer is behind.
        (IpAddr::V6(source), SocketAddr::V6(address)) => {
            let scope = if source.is_unicast_link_local() { address.scope_id() } else { 0 };
            Ok(SocketAddrV6::new(source, 0, 0, scope).into())
        }
        _ => Err(io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("cluster.source is {source}, which is not of the same family"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_end_is_its_own_where_host_and_port_are_the_same() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let own = address("127.0.0.1:7101");
        assert!(is_own_end(own, own));
        assert!(!is_own_end(own, address("127.0.0.1:7102")));
        assert!(!is_own_end(own, address("127.0.0.2:7101")));
        assert!(is_own_end(address("[::1]:7101"), address("[::1]:7101")));
    }

    /// Connected to itself for certain: bound to the very address that it connects to.
    #[test]
    fn who_meets_himself_is_refused_and_leaves_his_port_free() {
        let host = IpAddr::from([127, 0, 0, 1]);
        let stream = socket(SocketAddr::new(host, 1), Some(host)).unwrap();
        let own = stream.local_addr().unwrap().into();
        SockRef::from(&stream).connect(&own).unwrap();
        assert_eq!(confirm(&stream).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(SockRef::from(&stream).linger().unwrap(), Some(Duration::ZERO));
        drop(stream);
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listener.bind(&own).expect("nothing of it is left, so nothing has to be reused");
    }

    /// A reset would throw away what has not gone out yet: a goodbye, for instance.
    #[test]
    fn only_what_is_not_confirmed_is_reset() {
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
